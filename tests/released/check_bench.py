"""The benchmark code that measures an earlier release can be imported with that release."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("module", "commit"),
    [
        ("bench._sides.signed", "abe12dce"),
        ("bench._sides.signed_workers", "9c994d1a"),
        ("bench.endurance.month.customers", "e9b7e353"),
        ("bench.endurance.month.statement", "e9b7e353"),
        ("bench.failover.workloads", "e9b7e353"),
        ("bench.growth.idle_entities", "9c994d1a"),
        ("bench.growth.jobs", "9c994d1a"),
        ("bench.growth.past_nodes", "9c994d1a"),
        ("bench.synced_writes", "e9b7e353"),
    ],
)
def test_benchmark_imports_only_what_its_reference_release_has(module: str, commit: str) -> None:
    release = Path(os.environ["AGENTBUS_RELEASED"], commit).resolve()
    command = [sys.executable, "-c", f"import agentbus, {module}; print(agentbus.__file__)"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    ended = subprocess.run(command, cwd=release, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert Path(ended.stdout.strip()).is_relative_to(release)
