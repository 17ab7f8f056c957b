"""An independent check of a day. It drives each route again from the town's data, and uses no code of the vans."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from .town import DEPOT, Town


def check(
    town: Town,
    calls: Mapping[int, int],
    routes: Mapping[str, Sequence[tuple[int, int]]],
    refused: Collection[int],
    broken: str | None = None,
) -> tuple[int, list[str]]:
    """Return the total distance, and a sentence for each broken rule. A leg is a place and a departure time."""
    driven, problems, seen = 0, list[str](), Counter(list(refused))
    for van, legs in routes.items():
        position, ready, load = DEPOT, town.places[DEPOT].opens, 0
        for number, departure in legs:
            place, way = town.places[number], town.distance[position][number]
            if departure < max(ready, calls.get(number, 0)):
                problems.append(f"{van} sets out for place {number} before it can.")
            if departure + way > place.closes:
                problems.append(f"{van} is late at place {number}.")
            if number != DEPOT:
                seen[number] += 1
                load += place.weight
                if van == broken and departure >= town.noon:
                    problems.append(f"{van} sets out for place {number} after its breakdown.")
            position, ready, driven = number, max(departure + way, place.opens) + place.service, driven + way
        if load > town.capacity:
            problems.append(f"{van} is overloaded.")
        if position != DEPOT:
            problems.append(f"{van} does not return to the depot.")
    problems += [f"Order {n} is served or refused {seen[n]} times." for n in town.orders if seen[n] != 1]
    return driven, problems
