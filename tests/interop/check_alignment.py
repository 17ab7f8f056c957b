"""The alignment example, compiled with clang and wasi-libc."""

import subprocess
import sys
from pathlib import Path
from random import Random

from agentbus.hire import Outcome, run_wasm
from examples.alignment import build, random_protein


def test_the_sandbox_agrees_with_the_native_program(tmp_path):
    module, native = build(tmp_path / "align.wasm").read_bytes(), build(tmp_path / "align", wasm=False)
    rng = Random(2)
    chunk = b"\n".join(random_protein(rng, 300) for _ in range(20))
    expected = subprocess.run([native], input=chunk, capture_output=True, check=True).stdout
    assert run_wasm(module, chunk) == Outcome(expected)
    assert run_wasm(module, b"MKVLA WWKVLWW") == Outcome(b"15\n")
    assert run_wasm(module, b"") == Outcome(trap="exit status 2")


def test_the_example_finds_the_relative_and_the_cheat():
    command, root = [sys.executable, "-m", "examples.alignment"], Path(__file__).parents[2]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert "best match: protein 1234," in done.stdout
    assert "eve cheated and earned 0 ticks" in done.stdout
