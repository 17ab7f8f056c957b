"""Measure a node that reaches its broker through a slow line.

A relay limits the rate in both directions, and adds a delay. Each workload gets a new realm with identities, and three
nodes with ``healing=True`` and default settings. The nodes and the relay share one process. All payloads are random.

catch-up: A durable consumer, a checkpointed singleton and an entity handle a stored backlog, each alone and then all
together. The time runs from the first reader's start hook to the last event. Meanwhile, their node receives five small
requests a second.

photos: The node publishes large durable events at once. All uploaded bytes count, including TLS and heartbeats.

learning: The node trains in a federated round. The line's minimum time is one download and one upload of the model.

The exit status is 1 if a figure misses its target. A full run takes about 12 minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from agentbus.errors import AgentBusError
from agentbus.observability._log_setup import configure as configure_logs

from ..machines.figures import Figure, show
from .agents import READERS
from .fleet import Fleet, running_fleet
from .workloads import catch_up, federated_round, photos

PARTS = ("catch-up", "photos", "learning")
KINDS = (*READERS, "together")
BACKLOG_S = 60
"""The time for which the default backlog fills the line."""

Workload = Callable[[Fleet], Awaitable[list[Figure]]]


def workloads(options: argparse.Namespace, mbit_per_s: float) -> Iterator[tuple[str, Workload]]:
    """Yield the selected workloads with their titles."""
    if "catch-up" in options.only:
        backlog_mb = options.backlog_mb or BACKLOG_S * mbit_per_s / 8
        sized = partial(catch_up, total_bytes=int(backlog_mb * 1e6), event_bytes=int(options.event_kb * 1e3))
        for kind in options.kinds:
            title = f"catch-up ({kind}), {backlog_mb:g} MB in events of {options.event_kb:g} kB"
            yield title, partial(sized, kinds=[*READERS] if kind == "together" else [kind])
    if "photos" in options.only:
        title = f"{options.photos} durable photos of {options.photo_kb:g} kB"
        yield title, partial(photos, count=options.photos, photo_bytes=int(options.photo_kb * 1e3))
    if "learning" in options.only:
        title = f"a federated round with a model of {options.model_mb:g} MB"
        yield title, partial(federated_round, model_bytes=int(options.model_mb * 1e6))


async def measure(workload: Workload, mbit_per_s: float, round_trip_s: float) -> list[Figure]:
    """Run a workload on a new fleet. A failure is reported as a miss, so that the other workloads still run."""
    async with running_fleet(mbit_per_s, round_trip_s) as fleet:
        try:
            figures = await workload(fleet)
        except* AgentBusError, TimeoutError:
            traceback.print_exc()
            figures = [Figure("workloads that failed", 1, at_most=0)]
        return [*figures, *fleet.disruptions()]


def arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.slow_lines", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="the workloads (default: all)")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, help="the readers (default: all)")
    parser.add_argument("--rates", nargs="+", type=float, default=[2, 20], help="in Mbit/s (default: 2 20)")
    parser.add_argument("--round-trip-ms", type=float, default=50, help="the line's round trip (default: 50)")
    parser.add_argument("--backlog-mb", type=float, help="the total backlog (default: one minute of the line's rate)")
    parser.add_argument("--event-kb", type=float, default=20, help="the size of the backlog's events (default: 20)")
    parser.add_argument("--photos", type=int, default=40, help="the number of photos (default: 40)")
    parser.add_argument("--photo-kb", type=float, default=100, help="the size of a photo (default: 100)")
    parser.add_argument("--model-mb", type=float, default=4, help="the size of the model (default: 4)")
    parser.add_argument("--log-level", default="warning", help="the nodes' minimum log level (default: warning)")
    return parser.parse_args(argv)


def main(argv: Sequence[str] | None = None) -> int:
    options = arguments(argv)
    configure_logs(options.log_level)
    met = True
    for rate in options.rates:
        for title, workload in workloads(options, rate):
            figures = asyncio.run(measure(workload, rate, options.round_trip_ms / 1000))
            met &= show(f"{rate:g} Mbit/s: {title}", figures)
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())
