"""Compares simulated daily and monthly reminders with a calculation that uses neither cronsim nor agentbus."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import date, datetime, time
from functools import partial
from itertools import cycle, groupby, product
from pathlib import Path
from zoneinfo import ZoneInfo

from agentbus import Message, rpc
from agentbus.entities import Entity, EntityContext, read_states, reminder
from agentbus.testing import Simulation

from ..failover.figure import Figure

DAY_S = 86400
ZONES = ("Europe/Berlin", "America/New_York", "Australia/Sydney")
CRONS = {"daily": "30 2 * * *", "monthly": "30 2 1 * *"}
"""All three zones skip 02:30 once a year, and two of them repeat it."""
FAULT_EVERY_DAYS = 14


class Plan(Message, package="bench.schedules"):
    zone: str
    period: str


class Call(Message, package="bench.schedules"):
    time_s: float
    occurrences: int


class Calls(Message, package="bench.schedules"):
    calls: list[Call]


class Plans(Entity):
    """`charged` stands for a bank, which ignores a repeated idempotency key."""

    state = Calls

    def __init__(self, charged: dict[str, int]) -> None:
        self.charged = charged

    @rpc(Plan, Call, key=lambda plan: f"{plan.zone} {plan.period}")
    async def subscribe(self, plan: Plan, ctx: EntityContext[Calls]) -> Call:
        ctx.remind("bill", plan, cron=CRONS[plan.period], timezone=plan.zone)
        return Call(time_s=ctx.time_s, occurrences=0)

    @reminder(Plan)
    async def bill(self, plan: Plan, ctx: EntityContext[Calls]) -> None:
        self.charged.setdefault(ctx.idempotency_key, ctx.occurrences)
        ctx.state.calls.append(Call(time_s=ctx.time_s, occurrences=ctx.occurrences))
        await asyncio.sleep(0.5)


def _expected_times(zone: str, period: str, start_s: int, end_s: int) -> list[int]:
    """Return the first moment of each day at which the local clock shows at least 02:30."""
    first: dict[date, int] = {}
    for time_s in range(start_s - DAY_S, end_s, 1800):
        local = datetime.fromtimestamp(time_s, ZoneInfo(zone))
        if local.time() >= time(2, 30) and (period == "daily" or local.day == 1):
            first.setdefault(local.date(), time_s)
    return [each for each in first.values() if each > start_s]


def _expected_calls(times_s: list[int], outages: list[range]) -> list[tuple[float, int]]:
    """Merge the occurrences of each outage into one call."""
    merged = groupby(times_s, lambda time_s: next((each for each in outages if time_s in each), time_s))
    groups = [list(group) for _, group in merged]
    return [(group[0], len(group)) for group in groups]


async def scenario(sim: Simulation, days: int) -> list[Figure]:
    """Take turns between a crash of both copies inside a handler, an outage of three days, and a rolling deployment."""
    charged: dict[str, int] = {}
    nodes = [await sim.node(name, agents=[Plans(charged)]) for name in "ab"]
    plans = [Plan(zone=zone, period=period) for zone, period in product(ZONES, CRONS)]
    replies = [await nodes[0].request(plan, Call, to="plans") for plan in plans]
    start_s = round(replies[-1].time_s - sim.now())
    end_s = start_s + days * DAY_S
    fault_times_s = _expected_times(ZONES[0], "daily", start_s, end_s - 4 * DAY_S)[1::FAULT_EVERY_DAYS]
    outages: list[range] = []
    for time_s, fault in zip(fault_times_s, cycle(("outage", "crash", "deployment"))):
        await sim.skip(time_s + (600 if fault == "outage" else 0.4) - start_s - sim.now())
        if fault != "deployment":
            sim.crash("a")
            sim.crash("b")
        if fault == "outage":
            outages.append(range(time_s + 600, time_s + 600 + 3 * DAY_S))
            await sim.skip(3 * DAY_S)
        await sim.restart("a")
        await sim.restart("b")
    await sim.skip(end_s - start_s - sim.now())

    states = read_states(await sim.node("report"), Plans({}))
    found = Counter([(key, each.time_s, each.occurrences) async for key, state in states for each in state.calls])
    expected = Counter(
        (f"{each.zone} {each.period}", *call)
        for each in plans
        for call in _expected_calls(_expected_times(each.zone, each.period, start_s, end_s), outages)
    )
    occurrences = sum(count for _, _, count in expected)
    return [
        Figure("crashes, outages and deployments", len(fault_times_s), at_least=1),
        Figure("calls", found.total()),
        Figure("missing or wrong calls", (expected - found).total() + (found - expected).total(), at_most=0),
        Figure("occurrences that were charged", sum(charged.values()), at_least=occurrences, at_most=occurrences),
    ]


async def schedules(_folder: Path) -> list[Figure]:
    return await asyncio.to_thread(Simulation(limit_s=DAY_S).run, partial(scenario, days=366))
