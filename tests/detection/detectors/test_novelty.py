"""What the detector `novelty` reports, what it stores, and which states it refuses."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable

import pytest

from agentbus.detection.detectors import Detector, Novelty, SnapshotInvalid, make
from agentbus.detection.detectors._novelty import CAPACITY, DECAY, QUIET, WARM_UP, Observation, PointMemory
from agentbus.errors import ConfigurationError


def noise(count: int, seed: int = 0) -> list[float]:
    rng = random.Random(seed)
    return [rng.uniform(0.0, 1.0) for _ in range(count)]


def scores(detector: Detector, values: Iterable[float]) -> list[float]:
    return [detector.score(300.0 * n, x) for n, x in enumerate(values)]


def offer(memory: PointMemory, x: float, count: int = 0) -> None:
    memory.offer(Observation(memory.distance((0.0, x)), (0.0, x)), count)


def full_memory() -> PointMemory:
    """Return a memory of the multiples of 10, whose priorities are equal except for the first."""
    memory = PointMemory()
    for n in range(CAPACITY):
        offer(memory, 10.0 * n)
    return memory


def test_novelty_reports_a_flat_line_inside_the_range() -> None:
    values = [float(x > 0.5) for x in noise(3000)] + [0.5] * 60
    found = scores(Novelty(), values)
    assert max(found[1000:3000]) < 0.5 <= max(found[3000:])
    assert not any(scores(make("default"), values)[3000:])


def test_novelty_scores_a_known_pattern_lower() -> None:
    burst = [3.0] * 10
    found = scores(Novelty(quiet=0), [*noise(1000), *burst, *noise(1006, seed=1), *burst])
    assert min(found[1000:1010]) > max(found[-10:])


def test_novelty_scores_0_during_the_warm_up() -> None:
    found = scores(Novelty(), [2.0**n for n in range(WARM_UP + 1)])
    assert not any(found[:WARM_UP])
    assert found[WARM_UP] >= 0.5


def test_novelty_scores_0_after_an_alarm_but_still_learns() -> None:
    values = noise(1000) + [2.0 + n for n in range(QUIET + 2)]
    quiet, every = scores(Novelty(), values)[1000:], scores(Novelty(quiet=0), values)[1000:]
    assert min(every) >= 0.5
    assert quiet == [every[0], *[0.0] * QUIET, every[-1]]


@pytest.mark.parametrize("glitch", [1e9, math.inf, -math.inf])
def test_novelty_reports_a_glitch_and_the_next_anomaly(glitch: float) -> None:
    found = scores(Novelty(), [*noise(1000), glitch, *noise(1000, seed=1), *[3.0] * 20])
    assert found[1000] >= 0.5
    assert max(found[-20:]) >= 0.5


@pytest.mark.parametrize("place", [0, 50, WARM_UP - 1])
@pytest.mark.parametrize("glitch", [-9999.0, math.inf])
def test_novelty_reports_anomalies_after_a_glitch_in_the_warm_up(glitch, place):
    values = [*noise(2000), *[3.0] * 20]
    values[place] = glitch
    assert max(scores(Novelty(), values)[-20:]) >= 0.5


@pytest.mark.parametrize("places", [[0], [50, 51], [0, 1, 2]])
@pytest.mark.parametrize("amplitude", [0.0, 3.0])
def test_novelty_reports_a_spike_soon_after_glitches_in_the_warm_up(amplitude, places):
    values = [20 + amplitude * math.sin(n / 8) for n in range(601)]
    values[-1] += 15
    for place in places:
        values[place] = -9999.0
    assert scores(Novelty(), values)[-1] >= 0.5


def test_novelty_reports_the_first_change_of_a_constant_stream() -> None:
    *before, change = scores(Novelty(), [4.0] * 500 + [4.5])
    assert not any(before)
    assert change > 0.9


@pytest.mark.parametrize("timestamp_s", [math.nan, math.inf])
def test_novelty_ignores_a_record_without_a_time(timestamp_s: float) -> None:
    detector = Novelty()
    scores(detector, noise(200))
    before = detector.snapshot()
    assert detector.score(timestamp_s, 50.0) == 0.0
    assert detector.snapshot() == before


@pytest.mark.parametrize("cut", [0, 10, 110, 1005, 1500])
def test_novelty_continues_from_a_snapshot_in_every_phase(cut: int) -> None:
    records = [(300.0 * n, x) for n, x in enumerate([*noise(1000), *[3.0] * 10, *noise(1000, seed=1)])]
    original, copy = Novelty(), Novelty()
    for record in records[:cut]:
        original.score(*record)
    copy.restore(original.snapshot())
    assert [copy.score(*record) for record in records[cut:]] == [original.score(*record) for record in records[cut:]]
    assert copy.snapshot() == original.snapshot()
    assert len(copy.snapshot()) < 8000


def test_novelty_refuses_a_snapshot_with_other_settings() -> None:
    with pytest.raises(SnapshotInvalid, match="same settings"):
        Novelty().restore(Novelty(quiet=0).snapshot())


@pytest.mark.parametrize("length", [3, 20, 59, -1])
def test_novelty_refuses_a_truncated_state(length: int) -> None:
    detector = Novelty()
    scores(detector, noise(500))
    with pytest.raises(ValueError):  # noqa: PT011
        Novelty().become(detector.state()[:length])


def test_novelty_refuses_a_state_with_too_many_points() -> None:
    detector = Novelty()
    scores(detector, noise(500))
    with pytest.raises(ValueError, match="not a state"):
        Novelty().become([*detector.state(), *[1.0] * 6])


def test_point_memory_stores_a_point_only_once() -> None:
    memory = PointMemory()
    for x in (1.0, 1.0, 2.0, 2.0):
        offer(memory, x)
    assert memory.state()[2::3] == [1.0, 2.0]


def test_point_memory_replaces_its_least_distinct_point() -> None:
    memory = full_memory()
    offer(memory, 5000.0)
    offer(memory, 21.0)
    assert [memory.distance((0.0, x)) for x in (5000.0, 0.0, 21.0)] == [0.0, 10.0, 1.0]


def test_point_memory_prefers_a_new_point_to_a_much_older_one() -> None:
    memory = full_memory()
    offer(memory, 5000.0)
    offer(memory, 21.0, count=3 * DECAY)
    assert memory.distance((0.0, 21.0)) == 0.0


def test_point_memory_finds_the_same_distance_as_a_full_search() -> None:
    rng, memory = random.Random(1), PointMemory()
    for count in range(500):
        point = (rng.gauss(0.0, 1.0), float(rng.randrange(20)))
        state = memory.state()
        stored = zip(state[1::3], state[2::3], strict=True)
        assert memory.distance(point) == min((math.dist(point, other) for other in stored), default=0.0)
        memory.offer(Observation(memory.distance(point), point), count)


@pytest.mark.parametrize("quiet", [math.nan, -1, "2", 2.5])
def test_an_invalid_quiet_period_is_refused_at_once(quiet):
    with pytest.raises(ConfigurationError, match="quiet"):
        Novelty(quiet)
