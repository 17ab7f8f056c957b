"""Measure how soon an outage is reported while a node is replaced every 2 s, and in a steady fleet.

Five web nodes have a reading every 0.5 s, and lose 90% of their rate. Three other nodes watch another metric, and are
replaced in turn. The node with the smallest name reports incidents, so their names decide whether the reporter changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from random import Random
from statistics import fmean

from agentbus import Agent, Context, every, on
from agentbus.detection import Alarms, Incident
from agentbus.membership import Membership
from agentbus.testing import Simulation
from bench._harness.lines import Line

NAMES: dict[str, Callable[[int], str]] = {
    "the reporter stays": lambda number: f"worker-{100 + number}",
    "each leaving node is the reporter": lambda number: f"api-{100 + number}",
    "each new node becomes the reporter": lambda number: f"api-{999 - number}",
}
WORKERS = 3
LIMIT_S = 60


class Outage(Agent):
    """Holds the time at which the outage starts, and the delays of its reports."""

    def __init__(self) -> None:
        self.start_s = inf
        self.delays_s: list[float] = []

    @on(Incident)
    async def note(self, incident: Incident, ctx: Context) -> None:
        if incident.metric == "requests":
            self.delays_s.append(ctx.now() - self.start_s)


class Web(Agent):
    def __init__(self, alarms: Alarms, outage: Outage) -> None:
        self.alarms = alarms
        self.outage = outage

    @every(0.5)
    async def measure(self, ctx: Context) -> None:
        self.alarms.observe("requests", ctx.rng.gauss(100 if ctx.now() < self.outage.start_s else 10, 2))


def run(seeds: range) -> Iterator[Line]:
    for title, name in NAMES.items():
        steady_s, changing_s = (
            fmean(Simulation(seed).run(partial(delay_s, name, replaces)) for seed in seeds)
            for replaces in (False, True)
        )
        unit = f"times the delay of a steady fleet ({changing_s:.1f} s and {steady_s:.1f} s)"
        yield Line(title=title, value=round(changing_s / steady_s, 2), unit=unit, most=1.5)


async def delay_s(name: Callable[[int], str], replaces: bool, sim: Simulation) -> float:
    """Return the time until the first report, or infinity if there is none within a minute."""

    async def start_worker(number: int) -> None:
        alarms = Alarms()
        alarms.watch("jobs")
        await sim.node(name(number), agents=[Membership(), alarms])

    outage = Outage()
    await sim.node("office", agents=[outage])
    sim.link(delay_s=(0.001, 0.005))
    for number in range(5):
        alarms = Alarms()
        await sim.node(f"web-{number}", agents=[Membership(), alarms, Web(alarms, outage)])
    for number in range(WORKERS):
        await start_worker(number)
    await sim.sleep(26)
    outage.start_s = sim.now() + 2 + 2 * Random(sim.seed).random()
    for number in range(2 + LIMIT_S // 2):
        next_s = sim.now() + 2
        if replaces:
            await start_worker(WORKERS + number)
            await sim.sleep(1)
            await sim.stop(name(number))
        await sim.sleep(max(0.0, next_s - sim.now()))
        if outage.delays_s:
            return outage.delays_s[0]
    return inf
