"""``python -m bench.signed_rates``: signed requests and durable events without a user, against an earlier version.

Both versions run the same programs on one nats-server, in alternating order. The exit status is 1 if a run fails.

The default commit has no `ctx.user`, and the target is 0.95x its rate. Durable events that each have their own
signature can narrowly miss that target. ``--unsigned`` measures requests, live events and durable events without
signatures instead.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

from rich.console import Console

from ._figures import asking, durable, events
from ._figures.signatures import SIDES, stored
from ._harness import machine, table
from ._harness.broker import nats_server
from ._harness.checkout import extract
from ._harness.frame import Comparison, Figure, Ground, Measures, Outcome, Side, measure
from ._harness.pairs import answered
from ._harness.processes import ROOT

BAR = 0.95


async def requested(ground: Ground, *, width: int, full: int, to: str, packages: Path) -> Measures:
    common = {"url": ground.url, "realm": ground.fresh("requests")}
    options = {**common, "count": ground.count(full, 200), "width": width, "to": to}
    return await answered(f"{SIDES}:answer_requests", common, f"{SIDES}:ask", options, packages=packages)


async def unsigned_single_requests(ground: Ground, *, packages: Path) -> Measures:
    measures = await asking.ours(ground, width=1, full=5_000, to="echo", packages=packages)
    return {"rate": 1e6 / measures["p50_us"]}


WORKLOADS: dict[str, Callable[..., Awaitable[Measures]]] = {
    "requests, one at a time": partial(requested, width=1, full=2_000, to="echo"),
    "requests, 64 in flight": partial(requested, width=64, full=20_000, to="echo"),
    "requests that a handler forwards, 64 in flight": partial(requested, width=64, full=10_000, to="relay"),
    "durable events with shared signatures": partial(stored, signed=True),
}
UNSIGNED: dict[str, Callable[..., Awaitable[Measures]]] = {
    "requests, one at a time": unsigned_single_requests,
    "requests, 64 in flight": partial(asking.ours, width=64, full=50_000, to="echo"),
    "live events": partial(events.ours, built=True),
    "durable events": durable.ours,
}


def figure(name: str, commit: str, earlier: Path, *, signed: bool = True) -> Figure:
    run = (WORKLOADS if signed else UNSIGNED)[name]
    return Figure(
        name="signed" if signed else "unsigned",
        title=f"{'Signed' if signed else 'Unsigned'} {name}, against {commit}",
        method="One process sends, and another process handles each message.",
        sides=(Side("current", partial(run, packages=ROOT)), Side(commit, partial(run, packages=earlier))),
        comparisons=(
            Comparison(title=name, measure="rate", unit="messages/s", ours="current", theirs=commit, bar=BAR),
        ),
    )


async def compare(commit: str, earlier: Path, rounds: int, *, quick: bool, signed: bool = True) -> list[Outcome]:
    async with nats_server() as url:
        ground = Ground(url, quick, machine.python_with)
        names = WORKLOADS if signed else UNSIGNED
        return [await measure(figure(name, commit, earlier, signed=signed), ground, rounds) for name in names]


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.signed_rates", description=__doc__)
    parser.add_argument("--commit", default="0.2.0", help="the version or commit (default: 0.2.0)")
    parser.add_argument("--rounds", type=int, default=9, help="the number of rounds of each workload (default: 9)")
    parser.add_argument("--unsigned", action="store_true", help="measure messages without signatures")
    parser.add_argument("--quick", action="store_true", help="smoke test with one round of few messages")
    asked, about = parser.parse_args(argv), machine.description()
    with tempfile.TemporaryDirectory() as folder:
        extract(asked.commit, Path(folder))
        outcomes = asyncio.run(
            compare(
                asked.commit,
                Path(folder),
                1 if asked.quick else asked.rounds,
                quick=asked.quick,
                signed=not asked.unsigned,
            )
        )
    table.show(Console(width=None if sys.stdout.isatty() else 200), outcomes, about, machine.busy(about) or asked.quick)
    return int(any(row.verdict in ("failed", "lost") for outcome in outcomes for row in outcome.rows))


if __name__ == "__main__":
    sys.exit(main())
