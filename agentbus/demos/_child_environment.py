"""The environment of the processes that a demo starts."""

from __future__ import annotations

import os
import sys


def environment() -> dict[str, str]:
    """This process's environment, with two changes. A child finds the modules that this process finds, whatever lies in
    the working directory. It computes in one thread, as all of them share the cores."""
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(sys.path),
        "PYTHONSAFEPATH": "1",
        "OPENBLAS_NUM_THREADS": "1",
        "OMP_NUM_THREADS": "1",
    }
