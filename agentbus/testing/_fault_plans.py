"""Defines and generates fault plans.

A fault at a random time almost never falls between two particular awaits. The planner therefore learns from earlier
runs at which *points* each node can be interrupted, and aims most faults at them. It prefers the combinations of point
and fault that it has tried least, so a rare branch gets as many faults as a busy loop.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf, sqrt
from random import Random
from typing import NamedTuple

from ..errors import ConfigurationError
from ..transports.memory._connection import BROKER
from ._fault_kinds import DURATIONS_S, KINDS, SERVICE_KINDS, check_kind
from ._fault_points import is_in_code

FaultTuple = (
    tuple[float, str, str, float] | tuple[float, str, str, float, str] | tuple[float, str, str, float, str, int]
)
ANY_NODE = "*"
"""Stands for whichever node reaches the fault's point."""
LONG_S = 15.0
TAIL_S = 10.0
"""Faults can begin this long after the body of a block or another fault, because the agents may still be working."""
CANDIDATES = 3
"""The planner draws this many faults, and takes the one that it has tried least."""


class PlannedFault(NamedTuple):
    """One item of ``Simulation(faults=...)``, where the fields are described."""

    at_s: float
    kind: str
    node: str
    for_s: float
    point: str = ""
    skip: int = 0

    @property
    def is_timed(self) -> bool:
        """Whether the fault begins exactly at its time. Any other fault waits for its point, or for a service call."""
        return not self.point and self.kind not in SERVICE_KINDS

    def __repr__(self) -> str:
        """Return a plain tuple without the defaults, which can be pasted into a test without an import."""
        return repr(self[: 6 if self.skip else 5 if self.point else 4])


def parse_faults(faults: Iterable[object]) -> list[PlannedFault]:
    """Validate the argument ``faults=``. Raises `ConfigurationError`."""
    return [_parse_fault(fault) for fault in faults]


def _parse_fault(given: object) -> PlannedFault:
    try:
        fault = PlannedFault(*given)  # pyright: ignore[reportGeneralTypeIssues]
        valid = all(0 <= number < inf for number in (fault.at_s, fault.for_s, fault.skip))
        valid = valid and all(type(text) is str for text in (fault.kind, fault.node, fault.point))
    except TypeError:
        raise _malformed(given) from None
    if not valid:
        raise _malformed(given)
    check_kind(fault.kind)
    if fault.node == ANY_NODE and fault.is_timed:
        raise ConfigurationError(f"the fault {given!r} has no point that selects its node. Write the name of a node.")
    if fault.node == BROKER and KINDS[fault.kind].scope != "broker":
        raise ConfigurationError(f"the fault {given!r} needs a node. To stop the broker, use the kind 'outage'.")
    return fault


def _malformed(given: object) -> ConfigurationError:
    return ConfigurationError(
        f"{given!r} is not a fault. Write (at_s, kind, node, for_s) with finite seconds that are not negative, "
        "as in faults=[(1.5, 'crash', 'shop', 2.0)]."
    )


@dataclass
class Profile:
    """What the chaos blocks of a scenario permit, and what the nodes did in them.

    Attributes:
        kinds: The permitted kinds of faults for each node.
        max_faults: The maximum length of a plan.
        duration_s: The duration of the longest block.
        visits: For each point and node, the times since the start of the block at which the node passed the point.
        service_visits: The same times for each point at which a fake service may fail, on any node.
    """

    kinds: dict[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    max_faults: int = 1
    duration_s: float = 0.0
    visits: dict[tuple[str, str], list[float]] = field(default_factory=dict[tuple[str, str], list[float]])
    service_visits: dict[str, list[float]] = field(default_factory=dict[str, list[float]])

    @property
    def general_kinds(self) -> dict[str, Sequence[str]]:
        """The permitted kinds that can begin at any point, for each node that has such kinds."""
        general = {node: [kind for kind in kinds if kind not in SERVICE_KINDS] for node, kinds in self.kinds.items()}
        return {node: kinds for node, kinds in general.items() if kinds}

    def permit(self, kinds: Mapping[str, Sequence[str]]) -> None:
        """Add the permitted kinds of another block or run."""
        for node, permitted in kinds.items():
            self.kinds[node] = list(dict.fromkeys([*self.kinds.get(node, ()), *permitted]))


class FaultPlanner:
    """Generates plans for one scenario, beginning with the profile of a run without faults."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._tried = Counter[tuple[str, str, bool]]()
        self._runs_at = Counter(profile.visits.keys())  # how many runs have reached each point and node
        self._late = {place for place, times in profile.visits.items() if times[0] > profile.duration_s + TAIL_S}

    def learn(self, profile: Profile) -> None:
        """Add the nodes and points that another run has reached, such as those in recovery code."""
        self._profile.permit(profile.kinds)
        self._runs_at.update(profile.visits.keys())
        for place, times in profile.visits.items():
            self._profile.visits.setdefault(place, times)

    def plan(self, rng: Random) -> list[PlannedFault]:
        """Return a new plan."""
        most = self._profile.max_faults
        plan: list[PlannedFault] = []
        for _ in range(max(rng.randint(1, most), rng.randint(1, most))):
            points = self._choose_points(rng)
            fault = min((self._draw(rng, points) for _ in range(CANDIDATES)), key=self._familiarity)
            self._tried[_combination(fault)] += 1
            if plan and rng.random() < 0.3:  # Interrupt the failover or the recovery from another fault.
                other = rng.choice(plan)
                at_s = other.at_s + rng.choice((0.0, other.for_s)) + 4.0 * rng.random() ** 3
                fault = fault._replace(at_s=round(at_s, 3), skip=0)
            plan.append(fault)
        return sorted(plan)

    def _choose_points(self, rng: Random) -> list[tuple[str, str]]:
        """Return the points in the application's code, those in its traffic, or none for a fault at a random time."""
        nodes = self._profile.general_kinds
        places = [place for place in self._profile.visits if place[1] in nodes]
        in_code = [place for place in places if is_in_code(place[0])]
        in_traffic = [place for place in places if not is_in_code(place[0])]
        return rng.choices((in_code or in_traffic, in_traffic, []), (5, 3, 2))[0]

    def _draw(self, rng: Random, points: Sequence[tuple[str, str]]) -> PlannedFault:
        profile = self._profile
        kinds = profile.general_kinds or profile.kinds
        if points:  # A fault is wasted if the run does not reach its point.
            point, node = rng.choices(points, [sqrt(self._runs_at[each]) for each in points])[0]
        else:
            point, node = "", rng.choice(list(kinds))
        (kind,) = rng.choices(kinds[node], [KINDS[each].weight for each in kinds[node]])
        for_s = _draw_duration(rng, kind)
        if not point:
            at_s = round(max(0.0, rng.uniform(-0.1, profile.duration_s + 1.0)), 3)
            return PlannedFault(at_s, kind, BROKER if KINDS[kind].scope == "broker" else node, for_s)
        times = sorted(profile.visits[point, node])
        visit = rng.randrange(len(times))
        if rng.random() < 0.6:  # With another seed, or after another fault, the work may happen elsewhere or earlier.
            # The block stays open for a late point only if the fault's time is close to that point.
            earliest_s = times[visit] - TAIL_S / 2 if (point, node) in self._late else 0.0
            return PlannedFault(round(rng.uniform(earliest_s, times[visit]), 3), kind, ANY_NODE, for_s, point)
        return PlannedFault(times[visit], kind, node, for_s, point, skip=visit - bisect_left(times, times[visit]))

    def _familiarity(self, fault: PlannedFault) -> float:
        return (self._tried[_combination(fault)] + 0.5) / KINDS[fault.kind].weight


def _draw_duration(rng: Random, kind: str) -> float:
    if KINDS[kind].durations_s != DURATIONS_S:
        return rng.choice(KINDS[kind].durations_s)
    # A stall does most harm if it lasts until another node has taken over.
    return rng.choices(DURATIONS_S, (1, 1, 1, 1, 2, 5) if kind in ("pause", "freeze") else (3, 2, 2, 2, 2, 1))[0]


def _combination(fault: PlannedFault) -> tuple[str, str, bool]:
    return fault.point, fault.kind, fault.for_s >= LONG_S
