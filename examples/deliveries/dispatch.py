"""The dispatcher announces the events of one day, one at a time. The vans decide who serves which order."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from agentbus import NoBids, Node
from agentbus.testing import Simulation

from .planner import plan
from .town import DEPOT, Town
from .van import Breakdown, Orders, Pickup, Route, Trade, Van

TRADING_ROUNDS = 12


@dataclass
class Day:
    """The route of each van, the reason for each refused order, and the van that broke down."""

    routes: dict[str, Route] = field(default_factory=dict[str, Route])
    refused: dict[int, str] = field(default_factory=dict[int, str])
    broken: str | None = None


def obstacle(town: Town, order: int, now: int) -> str | None:
    """Return the reason why even an empty van at the depot cannot serve an order, if there is one."""
    if town.places[order].weight > town.capacity:
        return "it is heavier than a van can carry"
    return None if Van(town, []).schedule([order], now) else "no van can reach it in time"


def morning_plan(town: Town, calls: Mapping[int, int], seed: int) -> list[list[int]]:
    """Plan the possible orders that are not called in later."""
    known = [order for order in town.orders if order not in calls]
    return plan(town, [order for order in known if not obstacle(town, order, town.places[DEPOT].opens)], seed)


async def ask_to_trade(node: Node, van: str, now: int) -> None:
    """With the id, a van that restarts during its trade repeats it, and learns which stops it has given away."""
    await node.request(Van.trade, Trade(now=now), to=van, id=f"trade-{now}", timeout_s=600)


def drive(town: Town, planned: list[list[int]], calls: Mapping[int, int], *, trade: bool, breakdown: bool) -> Day:
    """Simulate a day that begins with the planned routes."""
    vans = {f"van-{n + 1}": Van(town, planned[n] if n < len(planned) else []) for n in range(town.vans)}
    day, depot = Day(), town.places[DEPOT]
    loaded = {order for van in vans.values() for order in van.open_stops(depot.opens)}
    events = [(calls.get(order, depot.opens), "call", order) for order in town.orders if order not in loaded]
    if trade:
        hours = depot.closes - depot.opens
        events += [(depot.opens + hours * n // TRADING_ROUNDS, "trade", 0) for n in range(TRADING_ROUNDS)]
    if breakdown:
        events.append((town.noon, "breakdown", 0))

    async def offer(node: Node, order: int, now: int) -> None:
        try:
            await node.delegate(Pickup(order=order, now=now), Orders)
        except NoBids:
            day.refused[order] = obstacle(town, order, now) or "no van has enough time or room left"

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("town", agents=vans)
        for now, kind, order in sorted(events):
            if kind == "call":
                await offer(node, order, now)
            elif kind == "trade":
                for name in vans:
                    await ask_to_trade(node, name, now)
            else:
                day.broken = max(vans, key=lambda name: len(vans[name].open_stops(town.noon)))
                for stop in (await node.request(Van.break_down, Breakdown(now=now), to=day.broken)).numbers:
                    await offer(node, stop, now)

    Simulation().run(scenario)
    day.routes = {name: van.route for name, van in vans.items()}
    return day
