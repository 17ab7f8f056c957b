"""Run one shop through a month of operations in about an hour, and audit its orders, money and refunds.

The shop has two entities, a singleton, three competitive carriers, Alarms, and a durable assistant whose refunds need
approval. It runs with self-healing on three servers, with identities and the default settings. Customers place an
order every two seconds, and ask for a refund of every fourth order. The operator uses only the manual's commands.

The last release of agentbus creates the realm, and runs the shop's first release. The operator then stops all nodes,
migrates the realm, and starts the nodes with this version. After that upgrade, each deployment replaces the shop's
two nodes with nodes that have new names and keys. Between the deployments, the shop goes through three key rotations,
a backlog for a stopped reader, a lost machine, a changed state with a rollback, and a backup. That backup is restored
at the end. Workers are also added and removed beside a backlog, the servers restart one after another, and the bank's
HTTP service fails in three ways.

Every audit must be exact. The clients never repeat a call, and a call may fail only while the machine is lost. Each
added worker must take a share of the backlog. No stream, bucket or register may reach its limit if its growth during
the last two thirds of the deployments continues for 1,000 deployments. The carriers' bill may be at most 1.1 times the
bill of a second-price auction. The exit status is 1 if a target is missed, and 2 if the run could not be completed.

A run needs Linux, root, iproute2, nftables and 8 GB of disk space. It uses only network namespaces that it creates and
removes itself.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from ..._harness.checkout import RELEASES
from ...machines.__main__ import show
from ...machines.hosts import Machines
from ...machines.manual import ROOT
from ...partitions.network import STOP_SIGNALS, Network, RunFailed, require_tools
from . import records
from .growth import YEAR, Measurement, trends
from .operations import Operator
from .schedule import Month, Plan

FULL = Plan(deployments=60, period_s=25.0, photos=2000)
QUICK = Plan(deployments=4, period_s=0.0, photos=10)
LAST_RELEASE = ROOT / ".venv-released" / [*RELEASES.values()][-1]


def parse(argv: Sequence[str] | None) -> tuple[Plan, Path]:
    parser = argparse.ArgumentParser(prog="python -m bench.endurance.month", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run every event once, at the smallest scale")
    parser.add_argument("--deployments", type=int, help=f"the number of deployments (default: {FULL.deployments})")
    parser.add_argument("--period-s", type=float, help=f"minimum seconds per deployment (default: {FULL.period_s:g})")
    parser.add_argument("--photos", type=int, help=f"the backlog, in events of 500 kB (default: {FULL.photos})")
    parser.add_argument("--old", type=Path, default=LAST_RELEASE, help="the folder of the last release of agentbus")
    options = parser.parse_args(argv)
    chosen = {name: value for name in asdict(FULL) if (value := getattr(options, name)) is not None}
    plan = replace(QUICK if options.quick else FULL, **chosen)
    if plan.deployments < QUICK.deployments:
        parser.error(f"--deployments must be at least {QUICK.deployments}")
    if not (options.old / "agentbus").is_dir():
        parser.error(f"{options.old} has no agentbus. Run `make released`, or pass the release's folder with --old.")
    return plan, options.old.resolve()


def show_growth(early: Measurement, late: Measurement) -> bool:
    print(f"\n{'Sizes after deployment':46}{early.deployments:14}{late.deployments:14}{YEAR:14}{'limit':>12}")
    rows = [*trends(early, late)]
    for row in rows:
        print(f"  {row}")
    return all(row.fits for row in rows)


def main(argv: Sequence[str] | None = None) -> int:
    plan, old_version = parse(argv)
    try:
        require_tools()
        folder = Path(tempfile.mkdtemp(prefix="agentbus-month-")).resolve()
        (folder / records.FILE).touch()
        print(f"The machines' files, the logs and the records go to {folder}.", flush=True)
        with Network() as network:
            month = Month(Operator(Machines(network, folder)), folder, plan)
            try:
                month.run(old_version)
            finally:
                met = show("Results", month.figures)
        if plan.deployments > QUICK.deployments:  # In a quick run, the other events outweigh the deployments.
            met &= show_growth(*month.measurements)
        return 0 if met else 1
    except RunFailed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    for number in STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)
    sys.exit(main())
