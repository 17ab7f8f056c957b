"""Five nodes replay eight days of synthetic request rates, with three faults at random times and in random order.

Each node has a reading every 5 minutes, with a daily cycle of 60% and noise of 5%. One reading in a hundred is NaN, and
about once a day a node has a gap of up to an hour. One such gap affects all nodes. A fault lasts for 2 to 4 hours. A
shift multiplies the rate by 0.5 or 1.5. The replay takes 0.5 virtual seconds for each reading.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from math import nan, sin, tau
from random import Random
from typing import NamedTuple

from agentbus import Agent, Context, on
from agentbus.detection import Alarms, Incident
from agentbus.membership import Membership
from agentbus.testing import Simulation
from bench._harness.lines import Line

NODES = tuple(f"web-{number}" for number in range(5))
DAY = 288
RECORDS = 8 * DAY
TITLES = ("a shift on one node", "a shift on all nodes", "a stuck sensor")


class InjectedFault(NamedTuple):
    kind: str
    nodes: tuple[str, ...]
    records: range
    factor: float


class IncidentLog(Agent):
    """Stores the latest event of each incident, and the number of the record at which the incident started."""

    def __init__(self) -> None:
        self.record = 0
        self.started: dict[str, int] = {}
        self.latest: dict[str, Incident] = {}

    @on(Incident)
    async def note(self, incident: Incident, ctx: Context) -> None:
        self.started.setdefault(incident.id, self.record)
        self.latest[incident.id] = incident


def run(seeds: range) -> Iterator[Line]:
    runs = len(seeds)
    counts: Counter[str] = Counter()
    for seed in seeds:
        counts.update(Simulation(seed).run(partial(_replay, Random(seed))))
    for title in TITLES:
        yield Line(
            title=f"{title}: found with the right scope", value=counts[title], unit=f"of {runs} runs", least=0.9 * runs
        )
    yield Line(title="false incidents of the fleet", value=counts["fleet"], most=1)
    yield Line(title="other incidents without a fault", value=counts["node"] + counts["several"])


def _faults(rng: Random) -> Iterator[InjectedFault]:
    places = (("anomaly", (rng.choice(NODES),)), ("anomaly", NODES), ("stuck", (rng.choice(NODES),)))
    for (kind, nodes), day in zip(places, rng.sample((2, 4, 6), 3), strict=True):
        start = day * DAY + rng.randrange(DAY)
        yield InjectedFault(kind, nodes, range(start, start + rng.randint(24, 48)), rng.choice((0.5, 1.5)))


def _rates(rng: Random, faults: list[InjectedFault], common_gap: int) -> dict[int, float]:
    level = rng.uniform(100, 300)
    rates = [level * (1 + 0.6 * sin(tau * record / DAY)) * rng.gauss(1, 0.05) for record in range(RECORDS)]
    for fault in faults:
        for record in fault.records:
            rates[record] = rates[record - 1] if fault.kind == "stuck" else rates[record] * fault.factor
    gaps = [(common_gap, 12), *((rng.randrange(RECORDS), rng.randint(2, 12)) for _ in range(8))]
    missing = {record for start, length in gaps for record in range(start, start + length)}
    return {record: nan if rng.random() < 0.01 else rate for record, rate in enumerate(rates) if record not in missing}


async def _replay(rng: Random, sim: Simulation) -> list[str]:
    """Return the titles of the faults that were found, and the scopes of all other incidents."""
    faults, common_gap = list(_faults(rng)), rng.randrange(RECORDS)
    rates = {node: _rates(rng, [each for each in faults if node in each.nodes], common_gap) for node in NODES}
    fleet, log = {node: Alarms() for node in NODES}, IncidentLog()
    await sim.node("log", agents=[log])
    for node, alarms in fleet.items():
        await sim.node(node, agents=[Membership(), alarms])
    for record in range(RECORDS):
        log.record = record
        for node, alarms in fleet.items():
            if record in rates[node]:
                alarms.observe("requests", rates[node][record], timestamp_s=300.0 * record)
        await sim.sleep(0.5)
    found: list[str] = []
    for title, fault in zip(TITLES, faults, strict=True):
        for key, each in log.latest.items():
            right = each.scope == "fleet" if fault.nodes == NODES else tuple(each.nodes) == fault.nodes
            if right and each.kind == fault.kind and log.started[key] in fault.records:
                found.append(title)
                del log.latest[key]
                break
    return found + [each.scope for each in log.latest.values()]
