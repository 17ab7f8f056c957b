"""What idle entity classes cost the broker, as their number grows."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path

from agentbus import Message, Node, on
from agentbus.entities import Entity, EntityContext
from agentbus.testing import Simulation

from .._harness.frame import Ground, Measures
from .._harness.processes import child
from ..child import Channel
from .sweep import Cost, Sweep

NODES = 8
SETTLE_S = 12.5
WINDOW_S = 70
"""Each periodic write occurs at least once in this time."""
COSTS = (
    Cost(measure="writes", unit="stored writes a second", bar=60),
    Cost(measure="busy_writes", unit="stored writes a second, beside other events", bar=60),
    Cost(measure="calls", unit="calls to the storage a second"),
    Cost(measure="busy_calls", unit="calls to the storage a second, beside other events"),
)


class Posting(Message, package="growth"):
    account: str


class Visit(Message, package="growth"):
    pass


def entity_for(topic: str) -> Entity:
    """Return an entity with its own events, because classes with the same events would share more reads."""

    class Accounts(Entity):
        state = Posting

        @on(Posting, key="account", topic=topic)
        async def post(self, posting: Posting, ctx: EntityContext[Posting]) -> None:
            ctx.state = posting

    return Accounts()


async def rates(sim: Simulation, seconds: int, publisher: Node | None) -> tuple[float, float]:
    """Return the writes and the answered calls per second. A publisher adds one unrelated event each second."""
    began_s = sim.now()
    for _ in range(seconds):
        if publisher is not None:
            await publisher.publish(Visit(), durable=True)
        await sim.sleep(1)
    kinds = Counter(event.kind for event in sim.log.find() if event.at_s >= began_s)
    return kinds["store"] / seconds, kinds["answer"] / seconds


async def stay_idle(sim: Simulation, classes: int, seconds: int) -> Measures:
    names = [f"book{number}" for number in range(classes)]
    for number in range(NODES):
        await sim.node(f"n{number}", agents={name: entity_for(name) for name in names})
    await sim.sleep(SETTLE_S)
    writes, calls = await rates(sim, seconds, None)
    busy_writes, busy_calls = await rates(sim, seconds, await sim.node("publisher"))
    return {"writes": writes, "calls": calls, "busy_writes": busy_writes, "busy_calls": busy_calls}


async def simulate(channel: Channel, *, classes: int, seconds: int) -> Measures:
    """Run in a child process. The simulation has its own event loop, and therefore needs its own thread."""
    return await asyncio.to_thread(Simulation(1).run, lambda sim: stay_idle(sim, classes, seconds))


async def run(ground: Ground, size: int, packages: Path) -> Measures:
    options = {"classes": size, "seconds": ground.count(WINDOW_S, 2)}
    async with child(f"{__name__}:simulate", options, deadline_s=900.0, packages=packages) as process:
        results = await process.expect("done")
    return {cost.measure: results[cost.measure] for cost in COSTS}


SWEEPS = (
    Sweep(
        name="idle-entities",
        title=f"Idle entity classes on {NODES} nodes",
        method=(
            f"In the simulation, each of {NODES} nodes without identities hosts all classes. The counts cover "
            f"{WINDOW_S} s without events, and {WINDOW_S} s with one unrelated durable event a second."
        ),
        grows="classes",
        sizes=(1, 30),
        run=run,
        costs=COSTS,
        plotted=False,
    ),
)
