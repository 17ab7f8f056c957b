"""A benchmark names a package that is not installed, and the remedy."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("program", ["bench", "bench.market", "bench.learning"])
def test_missing_package_gives_a_remedy_without_a_traceback(program):
    without_packages = [sys.executable, "-S", "-E", "-m", program]
    done = subprocess.run(without_packages, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "Run `make venv`" in done.stderr
    assert "Traceback" not in done.stderr
