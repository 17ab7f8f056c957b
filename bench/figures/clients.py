"""agentbus against the fastest of nats-py, nats-core and natsio, with the same protobuf work on every side."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from ..frame import Comparison, Figure, Ground, Measures, Side
from ..machine import CLIENTS, python_with_client
from ..pairs import DEADLINE_S, answered, delivered
from ..processes import child

SIDES = "bench.sides.clients"
STAGES = 3
RATE = 20_000
BURST = 500
"""The number of events that a burst publishes in one loop iteration."""


def _common(ground: Ground, client: str) -> dict[str, Any]:
    return {"client": client, "url": ground.url, "realm": ground.fresh("clients")}


async def events(ground: Ground, client: str, *, full: int, per_iteration: int, stages: int = 0) -> Measures:
    """Send events from one process to another, through `stages` further processes that relay them."""
    python, common, count = python_with_client(client), _common(ground, client), ground.count(full, 500)
    async with AsyncExitStack() as stack:
        relays = [
            await stack.enter_async_context(
                child(f"{SIDES}:relay_events", {**common, "stage": stage}, python=python, deadline_s=DEADLINE_S)
            )
            for stage in range(stages)
        ]
        for relay in relays:
            await relay.expect("ready")
        receiving = {**common, "count": count, "stage": stages}
        sending = {**common, "count": count, "per_iteration": per_iteration}
        measures = await delivered(f"{SIDES}:count_events", receiving, f"{SIDES}:publish_events", sending, python)
        for relay in relays:
            relay.tell(stop=True)
    return measures


async def latency(ground: Ground, client: str) -> Measures:
    """Publish events on a schedule and measure their latency."""
    common = {**_common(ground, client), "count": ground.count(2 * RATE, 500)}
    receiver, sender = f"{SIDES}:count_events", f"{SIDES}:publish_on_schedule"
    python = python_with_client(client)
    return await delivered(receiver, {**common, "timed": True}, sender, {**common, "rate": RATE}, python)


async def requests(ground: Ground, client: str, *, full: int, width: int) -> Measures:
    """Requests to a queue group."""
    python, common = python_with_client(client), _common(ground, client)
    sending = {**common, "count": ground.count(full, 200), "width": width}
    return await answered(f"{SIDES}:answer_requests", common, f"{SIDES}:send_requests", sending, python)


def _rates(
    name: str, title: str, method: str, run: Callable[..., Awaitable[Measures]], unit: str, bar: float | None
) -> Figure:
    """Build a figure that compares the rate with the fastest client, and also with each client."""
    rate = partial(Comparison, measure="rate", unit=unit, ours="agentbus")
    return Figure(
        name=name,
        title=f"{title.capitalize()}, against the Python NATS clients",
        method=f"{method} Every side builds, serializes and parses each message, and runs on the same interpreter.",
        sides=tuple(Side(client, partial(run, client=client)) for client in ("agentbus", *CLIENTS)),
        comparisons=(
            rate(title=f"{title}, against the fastest client", best_of=CLIENTS, bar=bar),
            *(rate(title=f"the same, against {client}", theirs=client) for client in CLIENTS),
        ),
    )


FIGURES = (
    _rates(
        "steady",
        "one event in each loop iteration",
        "The sender publishes 40,000 events and calls `await asyncio.sleep(0)` after each.",
        partial(events, full=40_000, per_iteration=1),
        "events/s",
        1.1,
    ),
    Figure(
        name="latency",
        title="Latency of events at 20,000 per second, against nats-py",
        method=(
            "The sender publishes 40,000 events on a fixed schedule, one in each loop iteration. Latency is measured "
            "from the time at which the event was due, so it includes the delay of a sender that falls behind."
        ),
        sides=tuple(Side(client, partial(latency, client=client)) for client in ("agentbus", "nats-py")),
        comparisons=(
            Comparison(
                title="p99 latency at 20,000 events per second, agentbus minus nats-py",
                measure="p99_ms",
                unit="ms",
                ours="agentbus",
                theirs="nats-py",
                difference=True,
                better="less",
                bar=2.0,
            ),
        ),
    ),
    _rates(
        "burst",
        "a burst of new events",
        f"The sender publishes 100,000 events, {BURST} in each loop iteration.",
        partial(events, full=100_000, per_iteration=BURST),
        "events/s",
        1.8,
    ),
    _rates(
        "one-request",
        "one request at a time",
        "The caller sends 2,000 requests to any agent, or to a queue group, one at a time.",
        partial(requests, full=2_000, width=1),
        "requests/s",
        0.95,
    ),
    _rates(
        "any-requests",
        "64 requests at once, to any agent",
        "64 coroutines send a total of 20,000 requests to any agent, or to a queue group.",
        partial(requests, full=20_000, width=64),
        "requests/s",
        1.0,
    ),
    _rates(
        "pipeline",
        "a pipeline of three agents",
        "30,000 events pass through three agents in three processes. Each handler publishes one new event per event "
        "received. A fourth process publishes one event in each loop iteration, and a fifth counts the results.",
        partial(events, full=30_000, per_iteration=1, stages=STAGES),
        "events/s",
        None,
    ),
)
