"""Count reported outages and false incidents in six weeks with a deployment on each working day.

A node with a new name replaces the watching node at a random time of each working day. Each day's traffic differs by
about 8%, and its schedule by up to ten minutes. In each of the last four weeks, a stream has two outages of one to
twelve hours, which start at any hour with traffic. A third of them begin with a deployment, and a third have a restart
in the middle. An outage is reported if an incident starts or grows within an hour, which is twelve periodic readings.
The same hour applies to single requests, because twelve of them cannot tell tripled durations from chance. Any other
start outside an outage is false.

The program drives the state machines without I/O. It can also measure 0.5.0, whose machines differ slightly.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import count
from math import inf
from random import Random
from typing import Any, NamedTuple

from agentbus.detection._alarms._incident_rules import IncidentRules
from agentbus.detection._alarms._machine import AlarmTable
from agentbus.detection._alarms._stored_profile import decode_profile, encode_profile
from agentbus.detection._alarms._stream import WatchedStream
from bench._harness.lines import Line

from .stream_kinds import DAY_S, HOUR_S, KINDS, StreamKind, poisson, works

try:
    from agentbus.detection._alarms._fleet_view import OwnStreams
except ImportError:
    OwnStreams = None

MONDAY_S = 946_857_600
INTERVAL_S = 300
DAYS, LEARNING_DAYS = 42, 14


class InjectedOutage(NamedTuple):
    start_s: int
    end_s: int
    factor: float


class WatchingFleet:
    """A node that watches one metric, and a node that reports its incidents.

    Attributes:
        events: The time and the state of each published report.
    """

    def __init__(self) -> None:
        self.events: list[tuple[float, str]] = []
        self._numbers = count()
        self._reporter = AlarmTable("a-reporter", 1, Random(0))
        self._rules = IncidentRules(self._reporter, 0.0, 10.0, lambda: str(next(self._numbers)))
        self._stored = b""
        self._start(0.0)

    def deploy(self, now: float) -> None:
        if self._stream.archive.lows:
            self._stored = encode_profile(self._stream.profile(), b"")
        for _, packet in self._table.leave():
            self._reporter.receive(packet)
        self._start(now)

    def observe(self, now: float, value: float) -> None:
        self._stream.observe(MONDAY_S + now, value, now)
        if self._stored and self._stream.archive.lows:
            if profile := decode_profile(self._stored, b""):
                self._stream.restore(profile)
            self._stored = b""

    def run_round(self, now: float) -> None:
        if self._own:
            self._own.synchronize({"metric": self._stream}, self._table, now, MONDAY_S + now)
        else:
            self._table.set_own({"metric": self._stream.poll(now)})
        state = self._table.streams("metric")[self._name]
        if state == self._state and not self._reporter.subjects():
            return
        self._state = state
        self._exchange(now)
        for change in self._rules.due(now, MONDAY_S + now):
            known = self._reporter.incidents.get(change.subject)
            if known is None or change.is_news_after(known):
                self.events.append((now, change.state))
            self._reporter.record(change)
            self._table.record(change)

    def _start(self, now: float) -> None:
        self._name = f"web-{next(self._numbers)}"
        self._table = AlarmTable(self._name, 1, Random(0))
        self._stream: Any = WatchedStream(10.0, None, 0.5, None, None)
        self._own = OwnStreams() if OwnStreams else None
        self._state = None
        if self._own and (profile := decode_profile(self._stored, b"")):
            self._stream.preview(profile, MONDAY_S + now)
        self._exchange(now)

    def _exchange(self, now: float) -> None:
        sender, receiver = self._reporter, self._table
        for table in (sender, receiver):
            table.set_members(("a-reporter", self._name), now)
        packet = sender.start_round(confirm=True)[0][1]
        while packet := receiver.receive(packet):
            sender, receiver = receiver, sender


def run(seeds: range, kinds: Mapping[str, StreamKind] = KINDS) -> Iterator[Line]:
    totals: Counter[str] = Counter()
    for name, kind in kinds.items():
        counts = sum((replay(kind, Random(f"{name} {seed}")) for seed in seeds), Counter[str]())
        totals += counts
        unit = f"false incidents in four weeks; {counts['reported']} of {counts['outages']} outages reported in time"
        yield Line(title=name, value=counts["false"] / len(seeds), unit=unit, most=1)
    unit = f"of {totals['outages']}, and {totals['late']} later"
    yield Line(title="outages reported in time", value=totals["reported"], unit=unit, least=0.98 * totals["outages"])
    yield Line(title="incidents that end while their outage lasts", value=totals["ended"], most=0)
    yield Line(title="false incidents", value=totals["false"], unit=f"on {len(kinds) * len(seeds)} streams")
    delay_s = max(_error_delay_s(Random(seed)) for seed in seeds)
    yield Line(title="errors rise from 2% to 50% at 10 requests a second", value=delay_s, unit="s at worst", most=60)


def replay(kind: StreamKind, rng: Random) -> Counter[str]:
    outages = list(_outages(kind, rng))
    deployments = {day * DAY_S + _time_s(rng, 7, 19) for day in range(DAYS) if works(day)}
    for number, each in enumerate(outages, rng.randrange(3)):
        middle_s = (each.start_s + each.end_s) // (2 * INTERVAL_S) * INTERVAL_S
        deployments.update([(), (each.start_s,), (middle_s,)][number % 3])
    fleet = WatchingFleet()
    scales = [rng.lognormvariate(0, 0.08) for _ in range(DAYS + 1)]
    for day in range(DAYS):
        delay_h = rng.uniform(-1, 1) / 6
        for now in range(day * DAY_S, (day + 1) * DAY_S, INTERVAL_S):
            if now in deployments:
                fleet.deploy(now)
            scale = scales[day] + (scales[day + 1] - scales[day]) * (now / DAY_S - day)
            traffic = scale * kind.traffic(day, now % DAY_S / HOUR_S - delay_h)
            factor = next((each.factor for each in outages if each.start_s <= now < each.end_s), 1.0)
            requests = poisson(traffic, rng) if kind.is_per_request and factor else 0
            offsets_s = sorted(rng.uniform(0, INTERVAL_S - 1) for _ in range(requests))
            for offset_s in offsets_s if kind.is_per_request else [0.0]:
                fleet.observe(now + offset_s, kind.reading(traffic, factor, rng))
                if kind.is_per_request:
                    fleet.run_round(now + offset_s)
            fleet.run_round(now + (INTERVAL_S - 1 if kind.is_per_request else 0))
    return _score(fleet.events, outages)


def _time_s(rng: Random, first_hour: int, last_hour: int) -> int:
    return rng.randrange(first_hour * HOUR_S, last_hour * HOUR_S, INTERVAL_S)


def _outages(kind: StreamKind, rng: Random) -> Iterator[InjectedOutage]:
    """The two outages of a week are at least a day apart, and their first hour has traffic."""
    end_s = 0
    for monday in range(LEARNING_DAYS, DAYS, 7):
        for first, last in ((0, 3), (3, 6.5)):
            while True:
                start_s = monday * DAY_S + _time_s(rng, 24 * first, int(24 * last))
                times_s = (start_s - 600, start_s + HOUR_S + 600)
                if start_s > end_s + DAY_S and all(kind.traffic(at // DAY_S, at % DAY_S / HOUR_S) for at in times_s):
                    break
            end_s = start_s + _time_s(rng, 1, 12)
            yield InjectedOutage(start_s, end_s, rng.choice(kind.factors))


def _score(events: list[tuple[float, str]], outages: list[InjectedOutage]) -> Counter[str]:
    counts = Counter(outages=len(outages))
    for each in outages:
        during = [(at, state) for at, state in events if each.start_s <= at < each.end_s]
        first_s = min((at for at, state in during if state != "ended"), default=inf)
        counts["reported"] += first_s < each.start_s + HOUR_S
        counts["late"] += each.start_s + HOUR_S <= first_s < inf
        counts["ended"] += any(state == "ended" and at > first_s for at, state in during)
    starts_s = [at for at, state in events if state == "started" and at >= LEARNING_DAYS * DAY_S]
    counts["false"] = sum(not any(each.start_s <= at < each.end_s for each in outages) for at in starts_s)
    return counts


def _error_delay_s(rng: Random) -> float:
    """Return the time until the report, which settles for 2 s. The errors rise after ten minutes."""
    fleet, request_s = WatchingFleet(), 0.0
    for step in range(1, 2 * 900):
        while request_s < step / 2:
            fleet.observe(request_s, float(rng.random() < (0.5 if request_s > 600 else 0.02)))
            request_s += rng.expovariate(10)
        fleet.run_round(step / 2)
    return min((at + 2 - 600 for at, state in fleet.events if state == "started" and at > 600), default=inf)
