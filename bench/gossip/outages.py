"""Count the reported outages, and the false reports, on synthetic request rates.

One node watches many streams, each with a random level, noise, daily cycle, interval and time of day. An outage loses
80% of the rate within 1, 30 or 120 readings, and begins on the third day if the stream has a cycle. A harmless step
changes the rate by 5% to 25%, 40 to 300 readings earlier. Only an incident that starts or grows between the start of
the fall and 60 readings after its end counts. A healthy stream has four daily cycles, or 2,000 steady readings.

This module uses only the public interface, so it can also measure an earlier release.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from math import inf, sin, tau
from random import Random

from agentbus import Agent, Context, on
from agentbus.detection import Alarms, Incident
from agentbus.membership import Membership
from agentbus.testing import Simulation
from bench._harness.lines import Line

DAY_S = 86_400
FALLS = (1, 30, 120)
DEADLINE = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """A synthetic stream. Without `noise`, its readings are Poisson counts. Positions are numbers of readings."""

    level: float
    noise: float | None
    amplitude: float
    interval_s: int
    start_s: float
    length: int
    step: float = 1.0
    step_at: float = inf
    fall: int = 1
    fall_at: float = inf

    def timestamp_s(self, record: int) -> float:
        return self.start_s + record * self.interval_s

    def reading(self, record: int, rng: Random) -> float:
        mean = self.level * (1 + self.amplitude * sin(tau * self.timestamp_s(record) / DAY_S))
        mean *= self.step if record >= self.step_at else 1.0
        mean *= 1 - 0.8 * min(max((record + 1 - self.fall_at) / self.fall, 0.0), 1.0)
        return _poisson(mean, rng) if self.noise is None else mean * rng.gauss(1, self.noise)


class ReportLog(Agent):
    """Stores each event with the number of the reading at which it arrived."""

    def __init__(self) -> None:
        self.record = 0
        self.reports: list[tuple[int, Incident]] = []

    @on(Incident)
    async def note(self, incident: Incident, ctx: Context) -> None:
        self.reports.append((self.record, incident))


def run(seeds: range) -> Iterator[Line]:
    for cycle, fall, step in product((False, True), FALLS, (False, True)):
        title = f"{_shape(cycle)}: outages within {fall} readings{' after a harmless step' * step}"
        rates = [_with_outage(Random(f"{title} {seed}"), fall, cycle=cycle, step=step) for seed in seeds]
        reports = Simulation(seeds[0]).run(partial(_replay, rates))
        found = {rate for rate, record, state in reports if state != "ended" and record >= rate.fall_at}
        yield Line(title=title, value=len(found), unit=f"of {len(rates)} reported", least=0.95 * len(rates))
    for cycle in (False, True):
        rates = [_healthy(Random(f"{cycle} {seed}"), cycle=cycle) for seed in seeds]
        states = [state for _, _, state in Simulation(seeds[0]).run(partial(_replay, rates))]
        unit = f"in {sum(rate.length for rate in rates):,} healthy readings"
        yield Line(title=f"{_shape(cycle)}: false incidents", value=states.count("started"), unit=unit)
        yield Line(title=f"{_shape(cycle)}: false escalations", value=states.count("grown"), most=0)


def _shape(cycle: bool) -> str:
    return "daily cycle" if cycle else "steady rate"


def _poisson(mean: float, rng: Random) -> int:
    count, elapsed = 0, rng.expovariate(mean)
    while elapsed < 1:
        count += 1
        elapsed += rng.expovariate(mean)
    return count


def _healthy(rng: Random, *, cycle: bool) -> Rate:
    noise = rng.choice((None, None, 0.01, 0.05, 0.1, 0.2))
    interval_s = rng.choice((60, 120, 300, 600) if cycle else (1, 10, 60, 300))
    return Rate(
        level=rng.uniform(8, 60) if noise is None else 10 ** rng.uniform(0, 4),
        noise=noise,
        amplitude=rng.uniform(0.2, 0.8) if cycle else 0.0,
        interval_s=interval_s,
        start_s=rng.uniform(0, DAY_S),
        length=4 * DAY_S // interval_s if cycle else 2000,
    )


def _with_outage(rng: Random, fall: int, *, cycle: bool, step: bool) -> Rate:
    rate = _healthy(rng, cycle=cycle)
    fall_at = round(rng.uniform(2, 3) * DAY_S / rate.interval_s) if cycle else rng.randint(400, 700)
    if step:
        factor = 1 + rng.choice((-1, 1)) * rng.uniform(0.05, 0.25)
        rate = replace(rate, step=factor, step_at=fall_at - rng.randint(40, 300))
    return replace(rate, fall=fall, fall_at=fall_at, length=fall_at + fall + DEADLINE)


async def _replay(rates: Sequence[Rate], sim: Simulation) -> list[tuple[Rate, int, str]]:
    """Return the stream, the reading and the state of each event. A reading takes half a virtual second."""
    alarms, log, rng = Alarms(window_s=5), ReportLog(), Random(rates[0].start_s)
    await sim.node("web", agents=[Membership(), alarms, log])
    for record in range(max(rate.length for rate in rates)):
        log.record = record
        for number, rate in enumerate(rates):
            if record < rate.length:
                alarms.observe(str(number), rate.reading(record, rng), timestamp_s=rate.timestamp_s(record))
            elif record == rate.length:
                alarms.unwatch(str(number))
        await sim.sleep(0.5)
    return [(rates[int(each.metric)], record, each.state) for record, each in log.reports]
