"""Measures the CPU time of a simulated year with twelve reminders, on two copies of an entity."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from statistics import median

from agentbus import Message, on
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.testing import Simulation

from ..failover.figure import Figure

YEAR_S = 365 * 86400
MONTH_S = 30 * 86400
SLEPT_S = 300
"""The reference sleeps for these seconds, and is extrapolated to a year."""


class Subscription(Message, package="bench.year"):
    customer: str


class Renewal(Message, package="bench.year"):
    pass


class Subscriptions(Entity):
    state = Subscription

    def __init__(self, renewals: list[float]) -> None:
        self.renewals = renewals

    @on(Subscription, key="customer")
    async def subscribe(self, subscription: Subscription, ctx: EntityContext[Subscription]) -> None:
        ctx.remind("renew", Renewal(), after_s=MONTH_S)

    @reminder(Renewal)
    async def renew(self, renewal: Renewal, ctx: EntityContext[Subscription]) -> None:
        self.renewals.append(ctx.now())
        ctx.remind("renew", Renewal(), after_s=MONTH_S)


async def _scenario(sim: Simulation) -> tuple[float, float]:
    renewals: list[float] = []
    nodes = [await sim.node(name, agents=[Subscriptions(renewals)]) for name in "ab"]
    await nodes[0].publish(Subscription(customer="ann"), durable=True)
    began_s = time.process_time()
    await sim.skip(YEAR_S)
    skipped_s = time.process_time()
    await sim.sleep(SLEPT_S)
    assert [round(each / 60) for each in renewals] == [month * MONTH_S // 60 for month in range(1, 13)], renewals
    return skipped_s - began_s, (time.process_time() - skipped_s) / SLEPT_S * YEAR_S


async def year(_folder: Path, *, rounds: int) -> list[Figure]:
    """Return the medians of `skip` and `sleep`."""
    times = [await asyncio.to_thread(Simulation(seed).run, _scenario) for seed in range(rounds)]
    skip_s, sleep_s = zip(*times, strict=True)
    return [
        Figure("CPU time with skip", median(skip_s), "s", at_most=10),
        Figure("CPU time with sleep, extrapolated", median(sleep_s) / 3600, "h"),
    ]
