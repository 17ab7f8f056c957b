"""The central plan, made by PyVRP."""

from __future__ import annotations

import warnings
from collections.abc import Sequence

from examples.experiments import require

from .town import DEPOT, Town

ITERATIONS = 1500


def plan(town: Town, orders: Sequence[int], seed: int) -> list[list[int]]:
    """Return the orders of each van. If the fleet is too small, some routes are late or overloaded."""
    pyvrp = require("pyvrp", "routing")
    if not orders:
        return []
    day, places = town.places[DEPOT], {order: town.places[order] for order in orders}
    clients = [
        pyvrp.Client(order, pickup=[at.weight], service_duration=at.service, tw_early=at.opens, tw_late=at.closes)
        for order, at in places.items()
    ]
    data = pyvrp.ProblemData(
        locations=[pyvrp.Location(place.x, place.y) for place in town.places],
        clients=clients,
        depots=[pyvrp.Depot(DEPOT)],
        vehicle_types=[pyvrp.VehicleType(town.vans, [town.capacity], tw_early=day.opens, tw_late=day.closes)],
        distance_matrices=[town.distance],
        duration_matrices=[town.distance],
    )
    # The vans leave out the stops that do not fit, so a plan that PyVRP cannot make feasible needs no warning.
    with warnings.catch_warnings(action="ignore", category=pyvrp.exceptions.PenaltyBoundWarning):
        best = pyvrp.solve(data, pyvrp.stop.MaxIterations(ITERATIONS), seed=seed, collect_stats=False).best
    return [[orders[visit.idx] for visit in route if visit.is_client()] for route in best.routes()]
