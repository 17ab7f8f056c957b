"""The stateful property test: `put`, `fetch`, `remove`, `unpin`, collections, forks and kills in a random order."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3))
def test_pinned_content_stays_readable_and_nobody_reads_without_permission(tmp_path, seed):
    command = [sys.executable, "-m", "tests.content.stateful", tmp_path, str(seed), "80"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
