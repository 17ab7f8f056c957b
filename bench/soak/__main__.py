"""``python -m bench.soak``: a long-running test for resource leaks and lost messages.

Four processes exchange messages of all kinds while one of their agents fails repeatedly and their broker is restarted.
Each process sends 15 rounds of messages per second. At the end, the command prints the resource usage of each process
and the numbers of lost and duplicated messages.

The run lasts 20 minutes by default. The broker is restarted alternately by SIGKILL and by a normal shutdown. With
``--workers``, an HTTP client also calls workers that host a gateway and a monitor.

The exit status is 1 if a delivery guarantee is violated, or if a process grows in memory, file descriptors, tasks or
threads. Memory rises for about ten minutes, until a node's bounded records of recent messages are full. It counts as
growing if the median of the last quarter is more than 1 MiB above the median of the second quarter.

No durable event may be lost. Live events are lost from the moment at which the broker stops until their subscribers
have reconnected, and the nodes' statistics count most of them only as possibly lost. A request fails with
`DeadlineExceeded` if the broker stops while it holds the request or its reply. A reply that becomes ready during the
outage is sent afterwards.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from rich.console import Console

from . import report
from .course import soak
from .plan import lasting

DURATION_S = 1200.0
INTERRUPTED = 130


def main(argv: Sequence[str] | None = None) -> int:
    """Run the test and print the results. Return 1 if a delivery guarantee is violated, or a process grows."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.soak", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--duration", type=float, default=DURATION_S, metavar="S", help="duration in seconds (default: %(default)g)"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all samples and counts to FILE as JSON")
    parser.add_argument(
        "--workers", type=int, default=0, metavar="N", help="also run N workers with a gateway and a monitor"
    )
    asked = parser.parse_args(argv)
    plan, console = lasting(asked.duration, asked.workers), Console()
    try:
        with console.status("starting") as status:
            outcome = asyncio.run(soak(plan, status.update))
    except KeyboardInterrupt:
        return INTERRUPTED
    console.print(report.processes(outcome, plan), report.messages(outcome))
    for line in (*report.remarks(outcome), f"load: {os.getloadavg()[0]:.1f}"):
        console.print(line, markup=False, highlight=False, soft_wrap=True)
    if asked.json:
        asked.json.write_text(json.dumps(asdict(outcome), indent=1) + "\n")
    return int(report.wrong(outcome.rows) or report.grows(outcome, plan))


if __name__ == "__main__":
    sys.exit(main())
