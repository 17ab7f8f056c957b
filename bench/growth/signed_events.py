"""The cost of replay protection when several workers share a durable handler."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from .._harness.frame import Ground, Measures
from .._harness.processes import child
from .sweep import Cost, Sweep

DEADLINE_S = 500.0
METHOD = (
    "Each version creates its own realm with identities, and runs all nodes in one process. One node publishes durable "
    "events, and waits until they are handled. The counts include everything that the nodes send and receive."
)
MESSAGES = Cost(measure="messages", unit="messages per event", bar=8)
REQUESTS = Cost(measure="requests", unit="sent messages per event")
LATENCY = Cost(measure="latency_ms", unit="ms until an event is handled")


async def run(ground: Ground, size: int, packages: Path, *, rounds: int = 48, **options: float) -> Measures:
    """Measure `size` workers. The options are passed to `bench._sides.signed_workers.share`."""
    options |= {"workers": size, "rounds": ground.count(rounds, 2)}
    if "former" in options and ground.quick:
        options["former"] = 2
    async with child("bench._sides.signed_workers:share", options, deadline_s=DEADLINE_S, packages=packages) as side:
        return {name: float(value) for name, value in (await side.expect("done")).items() if name != "word"}


SWEEPS = (
    Sweep(
        name="signed",
        title="Single signed durable events",
        method=METHOD,
        grows="workers",
        sizes=(1, 4, 16),
        run=run,
        costs=(MESSAGES, REQUESTS, LATENCY),
    ),
    Sweep(
        name="signed-former",
        title="Single signed durable events after 100 former workers",
        method=f"{METHOD} One former worker runs, and its replay record is stored under the other 99 names.",
        grows="workers",
        sizes=(16,),
        run=partial(run, former=100),
        costs=(MESSAGES, REQUESTS, LATENCY),
        plotted=False,
    ),
    Sweep(
        name="signed-bursts",
        title="Signed durable events, 512 at once",
        method=METHOD,
        grows="workers",
        sizes=(1, 16),
        run=partial(run, burst=512, rounds=4),
        costs=(MESSAGES,),
        plotted=False,
    ),
    Sweep(
        name="signed-distant",
        title="Single signed durable events, with a round trip of 50 ms to the workers",
        method=METHOD,
        grows="workers",
        sizes=(16,),
        run=partial(run, round_trip_s=0.05),
        costs=(LATENCY,),
        plotted=False,
    ),
    Sweep(
        name="signed-cpu",
        title="Single signed durable events on three servers",
        method=METHOD,
        grows="workers",
        sizes=(1, 8),
        run=partial(run, servers=3),
        costs=(Cost(measure="cpu_ms", unit="CPU ms per event", growth_bar=1.6), REQUESTS),
        plotted=False,
        rounds=3,
    ),
)
