"""agentbus against the fastest of nats-py, nats-core and natsio, with the same protobuf work on every side.

``make bench`` installs nats-core and natsio. Without them, only nats-py is compared. On a slow machine, nats-py cannot
sustain the rate of ``latency``, and falls ever further behind.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from .._harness.frame import Comparison, Figure, Ground, Measures, NotInstalled, Side
from .._harness.machine import CLIENTS, python_with_client
from .._harness.pairs import DEADLINE_S, answered, delivered
from .._harness.processes import ROOT, Child, child

SIDES = "bench._sides.clients"
STAGES = 3
RATE = 20_000
BURST = 500
"""The number of events that a burst publishes in one loop iteration."""
BLOCK = 100
"""The number of single requests that a client sends before the next client takes its turn."""
RELEASE = "earlier agentbus"
"""The side that runs agentbus from `Ground.release`."""


def _packages(ground: Ground, client: str) -> Path:
    return ground.release if client == RELEASE and ground.release else ROOT


def _common(ground: Ground, client: str) -> dict[str, Any]:
    return {"client": "agentbus" if client == RELEASE else client, "url": ground.url, "realm": ground.fresh("clients")}


async def events(ground: Ground, client: str, *, full: int, per_iteration: int, stages: int = 0) -> Measures:
    """Send events from one process to another, through `stages` further processes that relay them."""
    python, common, count = python_with_client(client), _common(ground, client), ground.count(full, 500)
    packages = _packages(ground, client)
    start_relay = partial(child, f"{SIDES}:relay_events", python=python, deadline_s=DEADLINE_S, packages=packages)
    async with AsyncExitStack() as stack:
        relays = [await stack.enter_async_context(start_relay({**common, "stage": stage})) for stage in range(stages)]
        for relay in relays:
            await relay.expect("ready")
        receiving = {**common, "count": count, "stage": stages}
        sending = {**common, "count": count, "per_iteration": per_iteration}
        measures = await delivered(
            f"{SIDES}:count_events", receiving, f"{SIDES}:publish_events", sending, python, packages
        )
        for relay in relays:
            relay.tell(stop=True)
    return measures


async def latency(ground: Ground, client: str) -> Measures:
    """Publish events on a schedule and measure their latency."""
    common = {**_common(ground, client), "count": ground.count(2 * RATE, 500)}
    receiver, sender = f"{SIDES}:count_events", f"{SIDES}:publish_on_schedule"
    python = python_with_client(client)
    return await delivered(
        receiver, {**common, "timed": True}, sender, {**common, "rate": RATE}, python, _packages(ground, client)
    )


async def requests(ground: Ground, client: str, *, full: int, width: int) -> Measures:
    """Requests to a queue group."""
    python, common = python_with_client(client), _common(ground, client)
    sending = {**common, "count": ground.count(full, 200), "width": width}
    return await answered(
        f"{SIDES}:answer_requests", common, f"{SIDES}:send_requests", sending, python, _packages(ground, client)
    )


class AlternatingRequests:
    """Measures single requests with all clients in the same seconds.

    The rate of single requests can change by a factor of two from one second to the next, which is far more than the
    clients differ. The clients therefore take turns, in blocks of `BLOCK` requests. The first side of a round measures
    all clients, and the other sides collect their results.
    """

    def __init__(self) -> None:
        self._rates: dict[str, float] = {}

    async def __call__(self, ground: Ground, client: str) -> Measures:
        python_with_client(client)  # raises NotInstalled
        if client not in self._rates:
            self._rates = await self._measure(ground)
        return {"rate": self._rates.pop(client)}

    async def _measure(self, ground: Ground) -> dict[str, float]:
        blocks = ground.count(20, 2)
        async with AsyncExitStack() as stack:
            callers: dict[str, Child] = {}
            for client in ("agentbus", RELEASE) if ground.release else ("agentbus", *CLIENTS):
                with suppress(NotInstalled):
                    callers[client] = await self._start(stack, ground, client)
            took_s = dict.fromkeys(callers, 0.0)
            for _ in range(blocks):
                for client, caller in callers.items():
                    caller.tell(go=True)
                    took_s[client] += (await caller.expect("block"))["took_s"]
        return {client: blocks * BLOCK / total_s for client, total_s in took_s.items()}

    @staticmethod
    async def _start(stack: AsyncExitStack, ground: Ground, client: str) -> Child:
        """Start a responder and a caller, and return the caller."""
        python, common = python_with_client(client), _common(ground, client)

        async def start(side: str, options: dict[str, Any]) -> Child:
            process = await stack.enter_async_context(
                child(
                    f"{SIDES}:{side}", options, python=python, deadline_s=DEADLINE_S, packages=_packages(ground, client)
                )
            )
            stack.callback(process.tell, stop=True)
            await process.expect("ready")
            return process

        await start("answer_requests", common)
        return await start("send_blocks", {**common, "count": BLOCK})


def against_release(figure: Figure) -> Figure:
    """Return one of `FIGURES` with an earlier agentbus in place of the other clients."""
    ours = figure.sides[0]
    comparison = figure.comparisons[0]
    title = f"{figure.name}, against the {RELEASE}"
    bar = 0.95 if comparison.measure == "rate" else comparison.bar
    run: Callable[..., Awaitable[Measures]] = ours.run
    return replace(
        figure,
        title=title.capitalize(),
        sides=(ours, Side(RELEASE, partial(run, client=RELEASE))),
        comparisons=(replace(comparison, title=title, theirs=RELEASE, best_of=(), bar=bar),),
    )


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
        "The caller sends 2,000 requests to any agent, or to a queue group, one at a time. The clients take turns, in "
        f"blocks of {BLOCK} requests, so that changes in the machine's speed affect all of them alike.",
        AlternatingRequests(),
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
        1.0,
    ),
)
