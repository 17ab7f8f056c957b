"""A van owns its route. It bids its detour for an order, and offers its open stops to the other vans."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import pairwise

from agentbus import Context, Message, NoBids, cooperative, rpc
from agentbus.storage import CheckpointedAgent

from .town import DEPOT, Town

Route = list[tuple[int, int]]
"""Each leg is a place, and the time at which the van sets out for it. The last leg leads to the depot."""


class Pickup(Message, package="examples.deliveries"):
    order: int
    now: int


class Trade(Message, package="examples.deliveries"):
    now: int


class Breakdown(Message, package="examples.deliveries"):
    now: int


class Orders(Message, package="examples.deliveries"):
    numbers: list[int]


class Van(CheckpointedAgent):
    """A leg is begun once its time has passed. Begun legs never change, so a loaded parcel stays in its van.

    Each handler stores the route before it replies. After a restart, the stored route replaces the planned one.
    """

    def __init__(self, town: Town, planned: Sequence[int]) -> None:
        self.town = town
        self.broken = False
        self.route: Route = [(DEPOT, town.places[DEPOT].closes)]
        morning = town.places[DEPOT].opens
        for order in planned:
            self.route = self.schedule([*self.open_stops(morning), order], morning) or self.route

    def snapshot(self) -> bytes:
        return json.dumps({"route": self.route, "broken": self.broken}).encode()

    def restore(self, state: bytes) -> None:
        stored = json.loads(state)
        self.route = [(place, leaves) for place, leaves in stored["route"]]
        self.broken = stored["broken"]

    @cooperative(Pickup, Orders)
    async def pick_up(self, job: Pickup, ctx: Context) -> Orders:
        route = self.with_order(self.open_stops(job.now), job.order, job.now)
        assert route is not None, "jobs are offered one at a time, so the route has not changed since the bid"
        self.route = route
        return Orders(numbers=[job.order])

    @pick_up.cost
    def detour(self, job: Pickup) -> float | None:
        route = None if self.broken else self.with_order(self.open_stops(job.now), job.order, job.now)
        return None if route is None else max(0, self.length(route) - self.length(self.route))

    @rpc(Trade, Orders)
    async def trade(self, request: Trade, ctx: Context) -> Orders:
        """Offer each open stop for less than the van would save without it, and return the stops that were taken."""
        now, taken = request.now, list[int]()
        for order in self.open_stops(now):
            others = [stop for stop in self.open_stops(now) if stop != order]
            self.route = self.with_order(others, order, now) or self.route  # The stop may fit better elsewhere.
            shorter = self.schedule(others, now)
            if shorter is None or (saving := self.length(self.route) - self.length(shorter)) <= 1:
                continue
            try:
                await ctx.delegate(Pickup(order=order, now=now), Orders, value=saving - 1)
            except NoBids:
                continue
            self.route = shorter
            taken.append(order)
        return Orders(numbers=taken)

    @rpc(Breakdown, Orders)
    async def break_down(self, request: Breakdown, ctx: Context) -> Orders:
        """Return the open stops. The van finishes the stop that it has begun, and is then towed to the depot."""
        stops = self.open_stops(request.now)
        self.route = self.schedule([], request.now) or self.route
        self.broken = True
        return Orders(numbers=[stop for stop in stops if stop not in self.open_stops(request.now)])

    def open_stops(self, now: int) -> list[int]:
        """Return the orders for which the van has not set out yet."""
        return [place for place, leaves in self.route if leaves >= now and place != DEPOT]

    def begun(self, now: int) -> Route:
        return [(place, leaves) for place, leaves in self.route if leaves < now]

    def length(self, route: Route) -> int:
        return sum(self.town.distance[a][b] for a, b in pairwise([DEPOT, *(place for place, _ in route)]))

    def with_order(self, stops: list[int], order: int, now: int) -> Route | None:
        """Return the shortest feasible route that inserts an order into the open stops."""
        way = self.town.distance
        here = begun[-1][0] if (begun := self.begun(now)) else DEPOT
        detours = [way[a][order] + way[order][b] - way[a][b] for a, b in pairwise([here, *stops, DEPOT])]
        for at in sorted(range(len(detours)), key=lambda at: detours[at]):
            if route := self.schedule([*stops[:at], order, *stops[at:]], now):
                return route
        return None

    def schedule(self, stops: list[int], now: int) -> Route | None:
        """Return the begun legs followed by new stops, or None if the van would be late or overloaded.

        The van waits where it is instead of arriving early, and drives home as late as possible. Both rules keep its
        route open to changes.
        """
        places, way = self.town.places, self.town.distance
        route = self.begun(now)
        if len(route) == len(self.route):  # The van is on its way home.
            return None
        loaded = [place for place, _ in route]
        if sum(places[order].weight for order in loaded + stops) > self.town.capacity:
            return None
        here, free = DEPOT, now
        for place, leaves in route:
            here, free = place, max(now, leaves + way[here][place] + places[place].service)
        for place in [*stops, DEPOT]:
            earliest = places[place].closes if place == DEPOT else places[place].opens
            arrives = max(free + way[here][place], earliest)
            if arrives > places[place].closes:
                return None
            route.append((place, arrives - way[here][place]))
            here, free = place, arrives + places[place].service
        return route
