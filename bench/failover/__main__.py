"""Measure singletons and self-healing in real processes, and print each figure beside its limit.

The parts run one after another. Each run has its own ports and folder, so several runs can share a machine. The folder
with the logs is kept only if a figure misses its limit, or if a part cannot be completed (exit status 2).

The nodes have the default settings, and use one nats-server. In ``takeover``, a former holder may never answer after
its successor. In ``exact``, a singleton must count each durable event once, through kills, SIGSTOP, rolling upgrades
and restarts of the broker.

``shop`` sends orders through a chain of singletons, and checks the results against the customers' own records. Eight
outages last longer than the 12 s in which an order must be paid. Payments that a broker outage may have delayed are
counted separately.

``rates`` and ``handover`` run one singleton in this checkout and in an earlier version, each on three servers that sync
every write. With ``--identities``, that is the recommended cluster. ``rates`` measures events and requests, and
``handover`` measures takeovers, including one with a state of 30 MiB.

The other parts run four nodes with ``healing=True``. A quarantined cheat may win no job, although its bid is the
lowest. A cheat that lies again after each restart still wins a few. A copy that fails every request is put on probation
and then restarted, and finally its node restarts.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from functools import partial

from agentbus.observability._log_setup import configure as configure_logs

from .exact import exact
from .healing import healing, relapse
from .parts import run_parts
from .shop import shop
from .takeover import takeover
from .versions import REFERENCE, handover, rates

PARTS = ("exact", "shop", "rates", "handover", "takeover", "healing", "relapse")


def arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.failover", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)} (default: all)")
    add("--identities", action="store_true", help="use a realm with identities")
    add("--check", action="store_true", help="exit with status 1 if a figure misses its limit")
    add("--json", action="store_true", help="print JSON, in which null means that something never happened")
    add("--events", type=int, default=20_000, help="number of events in the part 'exact' (default: %(default)s)")
    add("--orders", type=int, default=5_000, help="number of orders in the part 'shop' (default: %(default)s)")
    add("--commit", help=f"version for 'rates' and 'handover' (default: {REFERENCE})")
    add("--faults", type=int, default=20, help="number of faults in 'exact' and 'shop' (default: %(default)s)")
    add("--rounds", type=int, default=5, help="repetitions of each timing (default: %(default)s)")
    add("--duration", type=float, default=600, metavar="SECONDS", help="duration of 'relapse' (default: %(default)s)")
    asked = parser.parse_args(argv)
    if unknown := set(asked.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)!r}. Choose from {', '.join(PARTS)}.")
    if not all(value > 0 for value in (asked.events, asked.orders, asked.faults, asked.rounds, asked.duration)):
        parser.error("--events, --orders, --faults, --rounds and --duration must be above 0.")
    return asked


def main(argv: Sequence[str] | None = None) -> int:
    asked = arguments(argv)
    parts = {
        "exact": partial(exact, events=asked.events, faults=asked.faults),
        "shop": partial(shop, orders=asked.orders, faults=asked.faults),
        "rates": partial(rates, rounds=asked.rounds, commit=asked.commit or REFERENCE),
        "handover": partial(handover, rounds=asked.rounds, commit=asked.commit or REFERENCE),
        "takeover": partial(takeover, rounds=asked.rounds),
        "healing": healing,
        "relapse": partial(relapse, duration_s=asked.duration),
    }
    chosen = {name: partial(parts[name], identities=asked.identities) for name in asked.parts or PARTS}

    def title(name: str) -> str:
        return f"{name}, {'with' if asked.identities else 'without'} identities"

    about = {"identities": asked.identities, "commit": asked.commit}
    return run_parts(chosen, title, check=asked.check, json_fields=about if asked.json else None)


if __name__ == "__main__":
    configure_logs("error")
    sys.exit(main())
