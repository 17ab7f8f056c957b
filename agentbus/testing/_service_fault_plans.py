"""Generates the plans that make fake services fail.

An ``except`` block or a compensation runs only after another fault, so independent random faults rarely hit it. For
each wait of a service, the planner therefore stores the *routes* to it, which are the shortest lists of faults after
which a run has reached the wait. A plan repeats a route, and adds the fault that was tried least at that wait.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from ..errors import ConfigurationError
from ._fault_kinds import SERVICE_KINDS
from ._fault_plans import ANY_NODE, TAIL_S, FaultPlanner, PlannedFault, Profile

SERVICE_TURNS = (False, False, True, False, True)
"""The positions, in each group of five plans, of the plans that target services, if the agents call any."""
VARIANTS = (
    ("service_error", (0.0,)),
    ("service_timeout", (0.0,)),
    ("service_error", (8.0, 40.0)),
    ("service_timeout", (8.0, 40.0)),
    ("service_outage", (1.0, 8.0, 40.0)),
    ("crash", (1.0,)),
)
"""The kinds to try at each wait, with their durations. One failure tests a retry, and a series tests its limit."""


@dataclass(frozen=True, slots=True)
class RouteToWait:
    """The faults of a run that has reached a wait, and the sorted times of its visits."""

    faults: Sequence[PlannedFault]
    visits: Sequence[float]


class ServiceFaultPlanner:
    """Alternates between its own plans and those of `FaultPlanner`, beginning with a run without faults."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._others = FaultPlanner(profile)
        self._routes: dict[str, list[RouteToWait]] = {}  # by point
        self._tried = Counter[tuple[str, str, Sequence[float]]]()
        self._plans = 0
        self._learn_routes(profile, [])
        if not self._routes and not profile.general_kinds:
            raise ConfigurationError(
                "sim.chaos permits only service faults, but no agent has waited for a fake service. Pass the fake to "
                "the agent's constructor, and let its methods await asyncio.sleep(0.01)."
            )

    def learn(self, profile: Profile, injected: Sequence[PlannedFault]) -> None:
        """Add the points that a run has reached with these faults."""
        self._profile.permit(profile.kinds)
        self._learn_routes(profile, injected)
        if not _has_service_fault(injected):  # The other plans could not reach the points of such a run.
            self._others.learn(profile)

    def plan(self, rng: Random) -> list[PlannedFault]:
        """Return a new plan."""
        is_service_turn = SERVICE_TURNS[self._plans % len(SERVICE_TURNS)]
        self._plans += 1
        has_other_kinds = bool(self._profile.general_kinds)
        if has_other_kinds and not (self._routes and is_service_turn):
            return self._others.plan(rng)
        choices = self._choices()
        rng.shuffle(choices)
        choice = min(choices, key=self._familiarity)
        plan = self._aim(rng, *choice)
        if self._tried[choice] and rng.random() < 0.5:  # The first try has no further fault that could hide its effect.
            is_mixed = has_other_kinds and rng.random() < 0.5
            plan += self._others.plan(rng) if is_mixed else self._aim(rng, *rng.choice(choices))
        self._tried[choice] += 1
        return sorted(set(plan[: self._profile.max_faults]))

    def _learn_routes(self, profile: Profile, injected: Sequence[PlannedFault]) -> None:
        for point, visits in profile.service_visits.items():
            faults = [fault for fault in dict.fromkeys(injected) if fault.at_s <= max(visits)]
            if len(faults) >= self._profile.max_faults:
                continue
            route = RouteToWait(faults, sorted(visits))
            known = self._routes.get(point)
            if known is None or len(faults) < len(known[0].faults):
                self._routes[point] = [route]
            elif faults and len(faults) == len(known[0].faults):
                known.append(route)

    def _choices(self) -> list[tuple[str, str, Sequence[float]]]:
        permitted = {kind for kinds in self._profile.kinds.values() for kind in kinds}
        return [
            (point, kind, durations_s)
            for point, routes in self._routes.items()
            for kind, durations_s in VARIANTS
            # The other plans already crash the nodes at the waits that need no service fault.
            if kind in permitted and (kind in SERVICE_KINDS or _has_service_fault(routes[0].faults))
        ]

    def _familiarity(self, choice: tuple[str, str, Sequence[float]]) -> float:
        """Prefer the waits with short routes, because the number of routes grows quickly with their length."""
        route = self._routes[choice[0]][0]
        return (self._tried[choice] + 0.5) * (len(route.faults) + 1)

    def _aim(self, rng: Random, point: str, kind: str, durations_s: Sequence[float]) -> list[PlannedFault]:
        route = rng.choice(self._routes[point])
        visit = rng.randrange(len(route.visits))
        # With another seed, the visit may come a little earlier or later, so the fault counts the visits.
        at_s = round(max(0.0, route.visits[visit] - TAIL_S / 2), 3)
        skip = visit - bisect_left(route.visits, at_s)
        return [*route.faults, PlannedFault(at_s, kind, ANY_NODE, rng.choice(durations_s), point, skip)]


def _has_service_fault(faults: Sequence[PlannedFault]) -> bool:
    return any(fault.kind in SERVICE_KINDS for fault in faults)
