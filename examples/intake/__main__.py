"""The command ``python -m examples.intake``. See `examples.intake`.

The exit status is 0 if the results are right, 1 if they are not or the run fails, 2 for invalid options and 130 after
Ctrl-C.
"""

from __future__ import annotations

import sys
from typing import TextIO

import examples.intake

from ..processes import run_example
from .story import run_intake


async def run_with_model(log: TextIO) -> bool:
    try:
        from .model import EmbeddingModel
    except ImportError as error:
        sys.exit(f'The model needs {error.name}. Run: pip install onnxruntime "tokenizers>=1" huggingface_hub')
    return await run_intake(EmbeddingModel(), log)


if __name__ == "__main__":
    sys.exit(run_example(examples.intake, run_with_model))
