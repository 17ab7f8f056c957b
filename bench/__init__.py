"""The benchmarks. README.md lists the programs and their helpers. The agentbus package never imports this package."""

from __future__ import annotations

import sys
from types import TracebackType


def _explain_missing_package(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    """Replace the traceback for a package that is not installed with the remedy."""
    name = error.name if isinstance(error, ModuleNotFoundError) else None
    if not name or name.startswith(("agentbus.", "bench.", "harness.")):
        sys.__excepthook__(kind, error, traceback)
        return
    print(
        f"This benchmark needs the module {name!r}, which is not installed. Run `make venv`, and use .venv/bin/python. "
        "If the module is still missing, see the requirements in bench/README.md.",
        file=sys.stderr,
    )


# Python sets this argument while it looks for the module of `python -m bench.NAME`, before that module's imports run.
if sys.argv[:1] == ["-m"]:
    sys.excepthook = _explain_missing_package
