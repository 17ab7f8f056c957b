"""Count the false incidents of twenty healthy handlers, whose process is replaced on each day.

Synthetic counters pass through the streams of `Alarms` without I/O. Each start of an alarm counts as an incident. Each
day's traffic differs by about 10%, and each release's durations by about 10%. Durations also grow with the traffic.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import count, islice
from math import cos, exp, pi, sqrt
from random import Random
from typing import NamedTuple

from agentbus.detection._alarms._handler_streams import INTERVAL_S, HandlerMetrics, HandlerWork
from agentbus.detection._alarms._model import KINDS
from agentbus.detection._alarms._stored_profile import decode_profile, encode_profile
from agentbus.detection._alarms._stream import WatchedStream
from bench._harness.lines import Line

MONDAY_S = 946_857_600
DAY_S, HOUR_S = 86_400, 3_600

type Shape = Callable[[int, float], float]
"""Returns the share of the peak traffic for a day and an hour."""


def steady(_day: int, _hour: float) -> float:
    return 1.0


def shop(day: int, hour: float) -> float:
    return (0.55 - 0.45 * cos(2 * pi * (hour - 4) / 24)) * (0.7 if day % 7 > 4 else 1.0)


def office(day: int, hour: float) -> float:
    return max(0.0, min(1.0, hour - 7, 18.5 - hour)) if day % 7 < 5 else 0.0


def nightly(_day: int, hour: float) -> float:
    return float(2 <= hour < 2.75)


class HealthyHandler(NamedTuple):
    """A handler with `per_s` calls a second at its peak, whose durations have a log-normal distribution.

    Attributes:
        spread: The standard deviation of the logarithm of a duration.
        burst: The mean number of calls that arrive together, or 0 for a timer.
    """

    per_s: float
    shape: Shape
    takes_s: float
    spread: float
    failing: float
    burst: int = 1


HANDLERS = {
    "shop.search": HealthyHandler(200, shop, 0.03, 0.8, 0.002),
    "shop.buy": HealthyHandler(10, shop, 0.2, 0.5, 0.02),
    "shop.log_in": HealthyHandler(1, shop, 0.1, 0.2, 0.15),
    "shop.refund": HealthyHandler(0.01, shop, 1.5, 0.7, 0.05),
    "cache.get": HealthyHandler(2000, shop, 0.0001, 1.0, 0.0),
    "sensors.store": HealthyHandler(50, steady, 0.004, 0.4, 0.0001),
    "mailer.send": HealthyHandler(0.5, shop, 0.4, 1.0, 0.01, burst=10),
    "support.chat": HealthyHandler(0.1, office, 8.0, 0.9, 0.03),
    "support.summarize": HealthyHandler(0.005, office, 20.0, 0.6, 0.02),
    "documents.process": HealthyHandler(0.3, office, 2.0, 1.2, 0.01, burst=20),
    "documents.search": HealthyHandler(3, office, 0.05, 1.5, 0.001),
    "accounts.book": HealthyHandler(5, office, 0.01, 0.5, 0.0),
    "accounts.remind": HealthyHandler(0.02, steady, 0.02, 0.5, 0.0),
    "admin.configure": HealthyHandler(0.0002, office, 0.1, 1.0, 0.1),
    "importer.load": HealthyHandler(40, nightly, 0.02, 0.6, 0.005),
    "renderer.render": HealthyHandler(0.05, shop, 4.0, 0.8, 0.01),
    "webhooks.deliver": HealthyHandler(0.2, steady, 0.3, 1.3, 0.08, burst=3),
    "poller.poll": HealthyHandler(1 / 10, steady, 0.1, 0.7, 0.005, burst=0),
    "janitor.sweep": HealthyHandler(1 / 300, steady, 1.0, 0.4, 0.0, burst=0),
    "reports.write": HealthyHandler(1 / 3600, steady, 15.0, 0.3, 0.0, burst=0),
}


class WatchingProcess:
    """The streams of one process, which continue the profiles of its predecessor."""

    def __init__(self, earlier: WatchingProcess | None) -> None:
        self.streams: dict[str, WatchedStream] = {}
        self.metrics = HandlerMetrics(10.0, self._watch, self.streams.__delitem__)
        self.stored: dict[str, bytes] = dict(earlier.stored) if earlier else {}
        for metric, stream in earlier.streams.items() if earlier else ():
            if stream.archive.lows:
                self.stored[metric] = encode_profile(stream.profile(), b"")

    def observe(self, work: Mapping[str, HandlerWork], now: float) -> set[str]:
        """Return the metrics that have an alarm."""
        self.metrics.add_own(work, MONDAY_S + now, now)
        self.metrics.observe_rates(MONDAY_S + now, now)
        for metric in [metric for metric in self.stored if self.streams[metric].archive.lows]:
            if profile := decode_profile(self.stored.pop(metric), b""):
                self.streams[metric].restore(profile)
        return {metric for metric, stream in self.streams.items() if "/" in metric and stream.poll(now).kind in KINDS}

    def _watch(self, streams: Mapping[str, WatchedStream]) -> bool:
        self.streams.update(streams)
        return True


def run(weeks: int, seed: int, names: list[str]) -> Iterator[Line]:
    """Yield the result of each week as soon as all handlers have finished it."""
    handlers = [false_starts(name, Random(f"{name} {seed}")) for name in names]
    for week in range(1, weeks + 1):
        starts = [start for days in handlers for day in islice(days, 7) for start in day]
        yield Line(title=f"false incidents in week {week}", value=len(starts), unit=", ".join(starts), most=1)


def false_starts(name: str, rng: Random) -> Iterator[list[str]]:
    """Yield the new alarms of each day."""
    handler, process, alarms = HANDLERS[name], WatchingProcess(None), set[str]()
    speed = 1.0
    for day in count():
        starts: list[str] = []
        scale, delay_h = rng.lognormvariate(0, 0.1), rng.uniform(-1, 1) / 6
        deployment_s = day * DAY_S + rng.randrange(8 * HOUR_S, 18 * HOUR_S, int(INTERVAL_S))
        for now in range(day * DAY_S, (day + 1) * DAY_S, int(INTERVAL_S)):
            if now == deployment_s:
                process, speed = WatchingProcess(process), rng.lognormvariate(0, 0.1)
            load = scale * handler.shape(day, now % DAY_S / HOUR_S - delay_h)
            earlier, alarms = alarms, process.observe({name: _work(handler, load, speed, now, rng)}, now)
            starts += (f"{metric} on day {day + 1} at {now % DAY_S / HOUR_S:.1f} h" for metric in alarms - earlier)
        yield starts


def _work(handler: HealthyHandler, load: float, speed: float, now: int, rng: Random) -> HandlerWork:
    if handler.burst:
        arrivals = _poisson(handler.per_s * load * INTERVAL_S / handler.burst, rng)
        calls = arrivals if handler.burst == 1 else sum(rng.randrange(1, 2 * handler.burst) for _ in range(arrivals))
    else:
        calls = int(handler.per_s * (now + INTERVAL_S)) - int(handler.per_s * now)
    if not calls:
        return HandlerWork()
    drawn = min(calls, 8)  # The mean of a sample is noisier than the true mean.
    mean = sum(rng.lognormvariate(0, handler.spread) for _ in range(drawn)) / drawn
    busy_s = calls * mean * handler.takes_s * speed * (1 + 0.3 * load)
    return HandlerWork(calls, rng.binomialvariate(calls, handler.failing), busy_s)


def _poisson(mean: float, rng: Random) -> int:
    if mean > 30:
        return max(0, round(rng.gauss(mean, sqrt(mean))))
    events, product, limit = 0, rng.random(), exp(-mean)
    while product > limit:
        events += 1
        product *= rng.random()
    return events
