"""The synthetic streams of the benchmark `weeks`. Times are seconds since a Monday's midnight."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import exp, log, sin, sqrt, tau
from random import Random

HOUR_S, DAY_S = 3600, 86_400


@dataclass(frozen=True, slots=True)
class StreamKind:
    """One kind of stream.

    Attributes:
        traffic: The mean number of requests in five minutes.
        reading: Returns a reading from the traffic and the factor of an outage.
        factors: The factors of its outages. With 0, a stream of single requests has no readings.
        is_per_request: Whether each request is a reading. Otherwise, there is a reading every five minutes.
    """

    traffic: Callable[[int, float], float]
    reading: Callable[[float, float, Random], float]
    factors: tuple[float, ...]
    is_per_request: bool = False


def works(day: int) -> bool:
    return day % 7 < 5


def poisson(mean: float, rng: Random) -> int:
    if mean > 30:
        return max(0, round(rng.gauss(mean, sqrt(mean))))
    count, elapsed = 0, rng.expovariate()
    while elapsed < mean:
        count += 1
        elapsed += rng.expovariate()
    return count


def _office(day: int, hour: float) -> float:
    return 60 + (900 if works(day) else 40) / (1 + exp(2.5 * (8 - hour))) / (1 + exp(2 * (hour - 17.5)))


def _two_peaks(day: int, hour: float) -> float:
    work = exp(-(((hour - 10.5) / 2) ** 2) / 2) + exp(-(((hour - 15) / 2) ** 2) / 2)
    return 50 + 800 * work * (1 if works(day) else 0.1)


def _cycle(day: int, hour: float) -> float:
    return 400 * (1 + 0.6 * sin(tau * (hour - 8) / 24))


def _shift(day: int, hour: float) -> float:
    return 600 * (works(day) and 8 <= hour < 17.5)


def _count(traffic: float, factor: float, rng: Random) -> float:
    return poisson(factor * traffic * rng.gauss(1, 0.03), rng)


def _latency(traffic: float, factor: float, rng: Random) -> float:
    return factor * (40 + traffic / 40) * rng.lognormvariate(0, 0.15) * (8 if rng.random() < 0.005 else 1)


def _errors(traffic: float, factor: float, rng: Random) -> float:
    return poisson(traffic * (0.002 if factor == 1 else factor), rng)


def _error_share(traffic: float, factor: float, rng: Random) -> float:
    requests = max(1, poisson(traffic, rng))
    return poisson(requests * (0.01 if factor == 1 else factor), rng) / requests


def _duration(traffic: float, factor: float, rng: Random) -> float:
    return factor * rng.lognormvariate(log(0.05), 0.8)


def _pareto_duration(traffic: float, factor: float, rng: Random) -> float:
    return factor * 0.02 * rng.paretovariate(2.2)


def _failure(traffic: float, factor: float, rng: Random) -> float:
    return float(rng.random() < (0.02 if factor == 1 else factor))


DROPS, SLOWDOWNS, BURSTS = (0.0, 0.2), (3.0,), (0.3, 0.5, 0.99)
KINDS: dict[str, StreamKind] = {
    "one shift, zero when idle": StreamKind(_shift, _count, DROPS),
    "weekly job": StreamKind(lambda day, hour: 1500 if day % 7 == 6 and 4 <= hour < 7 else 300, _count, DROPS),
    "steady growth": StreamKind(lambda day, hour: _cycle(day, hour) * 1.02 ** (day + hour / 24), _count, DROPS),
    "average latency with spikes": StreamKind(_office, _latency, SLOWDOWNS),
    "rare errors": StreamKind(_office, _errors, BURSTS),
    "each duration": StreamKind(lambda day, hour: _cycle(day, hour) / 70, _duration, (0.0, 3.0, 3.0), True),
    "each outcome": StreamKind(lambda day, hour: 2 + _office(day, hour) / 150, _failure, (0.5, 0.99), True),
    "two peaks and a nightly job": StreamKind(
        lambda day, hour: _two_peaks(day, hour) + 700 * (1 <= hour < 2.5), _count, DROPS
    ),
    "shop with a busy Saturday": StreamKind(
        lambda day, hour: (*[400] * 5, 1000, 30)[day % 7] if 8 <= hour < 20 else 30, _count, DROPS
    ),
    "small counts": StreamKind(lambda day, hour: _cycle(day, hour) / 30, _count, DROPS),
    "share of errors": StreamKind(_two_peaks, _error_share, BURSTS),
    "each duration, in office hours only": StreamKind(
        lambda day, hour: _shift(day, hour) / 50, _pareto_duration, (0.0, 3.0, 3.0), True
    ),
}
