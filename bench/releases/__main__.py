"""Upgrade, roll back and upgrade again under load, for each row of "Changing an entity or a checkpointed agent" and
for changes that the page does not list. Nothing may be lost or applied twice, with graceful stops or with crashes.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from functools import partial

from structlog.testing import capture_logs

from agentbus.testing import explore

from .cluster import run_on_cluster
from .rows import ROWS
from .simulated import simulate
from .table import Row

FAULTS = {"stops": ("stop",), "crashes": ("stop", "crash")}
MODES = (*FAULTS, "cluster")


def measure(row: Row, mode: str, runs: int) -> str:
    if mode == "cluster":
        with capture_logs():
            return asyncio.run(run_on_cluster(row))
    explore(partial(simulate, row, FAULTS[mode]), runs=runs)
    return f"{runs} plans"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--modes", nargs="+", choices=MODES, default=MODES, help="what to run (default: all)")
    parser.add_argument("--runs", type=int, default=20, help="fault plans for each row and mode (default: 20)")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the rows whose title contains this")
    arguments = parser.parse_args()
    passed = 0
    failed = 0
    for row in (each for each in ROWS if arguments.only in each.title):
        for mode in arguments.modes:
            try:
                outcome = f"holds: {measure(row, mode, arguments.runs)}"
                passed += 1
            except Exception as error:
                outcome = "\n".join([f"FAILS: {error!r}", *getattr(error, "__notes__", ())])
                failed += 1
            print(f"{row.title:<62} {mode:<8} {outcome}", flush=True)
    print(f"{passed} hold, {failed} fail")
    sys.exit(1 if failed or not passed else 0)


if __name__ == "__main__":
    main()
