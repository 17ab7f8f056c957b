"""Aggregation rules, beside plain loops and numpy's own sorting, and against learners that poison."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning._aggregation_rules import (
    FAR,
    SPARE,
    AggregationRule,
    clipped,
    mean,
    median,
    multi_krum,
    trimmed_mean,
)

ALL = [mean(), median(), trimmed_mean(0.2), multi_krum(2), clipped(1.0)]
LONG = 30_001
"""Weights that take several blocks, the last one shorter."""


def updates_of(count, size=LONG, kind="f4", seed=0):
    rng = np.random.default_rng(seed)
    return [rng.standard_normal(size).astype(kind) for _ in range(count)]


@pytest.mark.parametrize("kind", ["f4", "f8"])
def test_mean_equals_a_plain_loop(kind):
    updates, samples = updates_of(10, kind=kind), list(range(3, 13))
    expected = np.zeros(LONG)
    for update, count in zip(updates, samples, strict=True):
        expected += update.astype("f8") * count
    vector, refused = mean()(updates, samples, updates[0])
    assert vector.dtype == np.float64
    assert not refused
    assert np.abs(vector - expected / sum(samples)).max() < 1e-12


def test_mean_of_learners_without_samples_counts_them_alike():
    assert mean()([np.zeros(2), np.ones(2)], [0, 0], np.zeros(2)).vector.tolist() == [0.5, 0.5]


@pytest.mark.parametrize("count", [*range(1, 18), 33, 100])
def test_median_and_trimmed_mean_equal_those_of_sorted_columns(count):
    updates = updates_of(count, size=3000, seed=count)
    columns = np.sort(np.array(updates, "f8"), 0)
    at = np.zeros(3000, "f4")
    assert np.allclose(median()(updates, [1] * count, at).vector, np.median(columns, 0), atol=1e-12)
    cut = min(-(-count // 5), (count - 1) // 2)
    expected = columns[cut : count - cut].mean(0)
    assert np.allclose(trimmed_mean(0.2)(updates, [1] * count, at).vector, expected, atol=1e-12)


def test_median_sorts_every_pattern_of_two_values():
    """What sorts all zeros and ones by comparing and exchanging sorts everything (Knuth 5.3.4, theorem Z)."""
    for count in range(1, 12):
        rows = [(np.arange(2**count) >> bit & 1).astype("f4") for bit in range(count)]
        assert (median()(rows, [1] * count, rows[0]).vector == np.median(rows, 0)).all()


def test_trimmed_mean_does_not_trim_one_more_because_of_rounding():
    updates = [np.array([float(each**3)]) for each in range(30)]
    expected = np.mean([each**3 for each in range(3, 27)])
    assert trimmed_mean(0.1)(updates, [1] * 30, np.zeros(1)).vector[0] == pytest.approx(expected)


def test_multi_krum_leaves_out_what_is_far_from_the_others():
    near, far = updates_of(8), updates_of(2, seed=1)
    updates = [*near[:3], far[0] + 5, *near[3:], far[1] * 5]
    vector, refused = multi_krum(2)(updates, [1] * 8 + [10**9] * 2, np.zeros(LONG, "f4"))
    assert refused == {3: "far from the others", 9: "far from the others"}
    assert np.allclose(vector, np.mean(near, 0, "f8"), atol=1e-12)


def test_multi_krum_says_who_is_left_out_without_being_far():
    rng = np.random.default_rng(1)
    honest = [np.full(LONG, 1.0) + rng.normal(0, 0.5, LONG) for _ in range(8)]
    at = np.zeros(LONG)
    for updates in (honest, [np.ones(LONG)] * 8, [np.full(LONG, 0.1 + each / 1000, "f4") for each in range(8)]):
        assert list(multi_krum(1)(updates, [1] * 8, at).refused.values()) == [SPARE]
    for poisoned in (-honest[0], 10 * honest[0], np.full(LONG, 1e200)):
        assert multi_krum(1)([poisoned, *honest[1:]], [1] * 8, at).refused == {0: FAR}


def test_multi_krum_of_too_few_updates_is_the_median():
    updates = updates_of(6)
    vector, refused = multi_krum(2)(updates, [1] * 6, updates[0])
    assert (vector == median()(updates, [1] * 6, updates[0]).vector).all()
    assert not refused


def test_clipped_limits_how_far_a_learner_moves_the_weights():
    at = np.full(LONG, 3.0, "f4")
    short, long = np.zeros(LONG, "f4"), np.zeros(LONG, "f4")
    short[0], long[-1] = 0.5, 1e6
    vector, refused = clipped(2.0)([at + short, at + long], [1, 10**9], at)
    assert not refused
    assert vector[0] - 3 == pytest.approx(0.25)
    assert vector[-1] - 3 == pytest.approx(1.0)
    assert np.allclose(vector[1:-1], 3, atol=1e-12)


@pytest.mark.parametrize("kind", ["f4", "f8"])
@pytest.mark.parametrize("rule", ALL[1:], ids=repr)
def test_rules_withstand_the_greatest_numbers_there_are(rule, kind):
    top = np.finfo(kind).max
    updates = [*updates_of(8, kind=kind), np.full(LONG, top, kind), np.full(LONG, -top, kind)]
    vector = rule(updates, [1] * 10, np.zeros(LONG, kind)).vector
    assert np.abs(vector).max() < 5


@pytest.mark.parametrize("rule", ALL, ids=repr)
def test_rules_leave_their_arguments_as_they_are(rule):
    updates = updates_of(10)
    at = updates_of(1, seed=5)[0]
    before = [each.copy() for each in (*updates, at)]
    for each in (*updates, at):
        each.flags.writeable = False
    vector = rule(updates, [1] * 10, at).vector
    assert vector.shape == (LONG,)
    assert vector.dtype == np.float64
    assert all((old == new).all() for old, new in zip(before, (*updates, at), strict=True))


@pytest.mark.parametrize("rule", ALL, ids=repr)
def test_rules_return_the_update_of_a_single_learner(rule):
    at = np.zeros(3)
    assert np.allclose(rule([np.array([0.1, -0.2, 0.3])], [7], at).vector, [0.1, -0.2, 0.3])


def test_rules_are_shown_as_they_are_written():
    assert repr(ALL) == "[mean(), median(), trimmed_mean(0.2), multi_krum(2), clipped(1.0)]"
    assert [rule.single for rule in ALL] == [False, True, True, True, True]


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: trimmed_mean(0.5),
        lambda: trimmed_mean(-0.1),
        lambda: trimmed_mean(float("nan")),
        lambda: multi_krum(-1),
        lambda: multi_krum(0.2),  # type: ignore[arg-type]
        lambda: clipped(0),
        lambda: clipped(float("inf")),
        lambda: clipped("1"),  # type: ignore[arg-type]
    ],
)
def test_rules_refuse_wrong_arguments(wrong: Callable[[], AggregationRule]):
    with pytest.raises(ConfigurationError):
        wrong()


CLASSES, FEATURES, HIDDEN = 10, 16, 24


def blobs(count, rng, centres):
    labels = rng.integers(0, CLASSES, count)
    return centres[labels] + rng.standard_normal((count, FEATURES)), labels


def layers(weights):
    """The two matrices of a network, as views."""
    cut = FEATURES * HIDDEN
    return weights[:cut].reshape(FEATURES, HIDDEN), weights[cut:].reshape(HIDDEN, CLASSES)


def trained(weights, x, y, rate=0.1):
    """The weights after five steps with all examples."""
    weights = weights.copy()
    first, second = layers(weights)
    for _ in range(5):
        hidden = np.maximum(x @ first, 0)
        scores = hidden @ second
        scores = np.exp(scores - scores.max(1, keepdims=True))
        errors = (scores / scores.sum(1, keepdims=True) - np.eye(CLASSES)[y]) / len(x)
        back = errors @ second.T * (hidden > 0)
        second -= rate * hidden.T @ errors
        first -= rate * x.T @ back
    return weights


def accuracy_with_poisoners(rule):
    """After 30 rounds of ten learners with IID data, two of which flip the signs of their weights."""
    rng = np.random.default_rng(7)
    centres = rng.standard_normal((CLASSES, FEATURES)) * 2
    parts = [blobs(100, rng, centres) for _ in range(10)]
    x, y = blobs(2000, rng, centres)
    weights = rng.standard_normal(FEATURES * HIDDEN + HIDDEN * CLASSES) * 0.3
    for _ in range(30):
        updates = [trained(weights, *part) for part in parts]
        updates[2], updates[6] = -updates[2], -updates[6]
        weights = rule(updates, [100] * 10, weights).vector
    first, second = layers(weights)
    return float(((np.maximum(x @ first, 0) @ second).argmax(1) == y).mean())


@pytest.mark.parametrize("rule", [median(), trimmed_mean(0.2), multi_krum(2)], ids=repr)
def test_rules_learn_although_two_of_ten_flip_signs(rule):
    assert accuracy_with_poisoners(rule) >= 0.96


def test_mean_fails_when_two_of_ten_flip_signs():
    assert accuracy_with_poisoners(mean()) < 0.6
