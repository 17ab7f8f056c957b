"""``python -m tests.chain.compile [FOLDER]`` compiles the contracts. By default, it replaces the stored bytecode."""

import json
import sys
from pathlib import Path

CONTRACTS = Path(__file__).parents[2] / "agentbus" / "chain" / "contracts"

if __name__ == "__main__":
    import vyper

    for source in CONTRACTS.glob("*.vy"):
        compiled = vyper.compile_code(source.read_text(), output_formats=["abi", "bytecode", "bytecode_runtime"])
        target = Path(sys.argv[1] if sys.argv[1:] else CONTRACTS) / f"{source.stem}.json"
        target.write_text(json.dumps(compiled, indent=1) + "\n")
