"""Protein alignment in C, run as WebAssembly by paid providers: ``python -m examples.alignment``."""

from __future__ import annotations

import subprocess
from pathlib import Path
from random import Random

AMINO_ACIDS = b"ACDEFGHIKLMNPQRSTVWY"


def build(target: Path, *, wasm: bool = True) -> Path:
    """Compile align.c. On Debian, this needs the packages clang, lld, wasi-libc and libclang-rt-dev-wasm32."""
    options = ["--target=wasm32-wasi"] if wasm else []
    subprocess.run(["clang", "-O3", "-s", *options, Path(__file__).with_name("align.c"), "-o", target], check=True)
    return target


def random_protein(rng: Random, length: int) -> bytes:
    return bytes(rng.choices(AMINO_ACIDS, k=length))
