"""Every workload of `bench.production` runs on three real servers."""

import re
import subprocess
import sys

import pytest

from bench._harness.processes import ROOT
from bench.production.__main__ import OURS, PLAIN, WORKLOADS


@pytest.mark.extended
@pytest.mark.timeout(300)
def test_each_workload_reports_the_cpu_time_of_both_sides():
    command = [sys.executable, "-m", "bench.production", "--quick"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = re.findall(r"^│ (\S+) +│ (\S+) +(?:│ \d+ +){3}│$", done.stdout, re.MULTILINE)
    assert rows == [(work, side) for work in WORKLOADS for side in (OURS, PLAIN)]
