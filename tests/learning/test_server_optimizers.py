"""Server rules, beside the formulas of their papers, worked out by hand."""

from __future__ import annotations

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning._server_optimizers import adam, momentum


def test_momentum_adds_what_remains_of_earlier_changes():
    rule = momentum(0.5, 0.1)
    first, state = rule(np.array([1.0, 2.0], "f4"), np.array([2.0, 2.0]), ())
    assert np.allclose(first, [1.1, 2.0])
    second, state = rule(first, first + np.array([0.0, 4.0]), state)
    assert np.allclose(second, first + np.array([0.05, 0.4]))
    assert np.allclose(state, [[0.5, 4.0]])


def test_momentum_without_memory_is_the_mean():
    new = np.array([0.5, -1.0])
    weights, _ = momentum(0.0)(np.ones(2), new, ())
    assert np.allclose(weights, new)


def test_adam_follows_algorithm_2_of_reddi_et_al():
    rule = adam(0.1, beta1=0.9, beta2=0.99, tau=0.01)
    weights, state = np.array([1.0]), ()
    mean, square, expected = 0.0, 0.01**2, 1.0
    for change in (0.5, -0.25, 2.0):
        mean = 0.9 * mean + 0.1 * change
        square = 0.99 * square + 0.01 * change**2
        expected += 0.1 * mean / (square**0.5 + 0.01)
        weights, state = rule(weights, weights + change, state)
        assert weights[0] == pytest.approx(expected, rel=1e-12)


@pytest.mark.parametrize("rule", [momentum(), adam()], ids=repr)
def test_servers_go_on_from_a_stored_state_and_leave_it_as_it_is(rule):
    rng = np.random.default_rng(0)
    weights, state = rule(np.zeros(5, "f4"), rng.standard_normal(5), ())
    stored = tuple(np.frombuffer(each.tobytes()) for each in state)  # read-only
    new = rng.standard_normal(5)
    expected, after = rule(weights, new, state)
    again, after_again = rule(weights, new, stored)
    assert (expected == again).all()
    assert np.array_equal(after, after_again)
    assert expected.dtype == np.float64


@pytest.mark.parametrize(("rule", "rounds"), [(momentum(0.9, 0.1), 200), (adam(0.05), 400)], ids=repr)
def test_servers_reach_the_weights_that_all_learners_want(rule, rounds):
    wanted = np.array([3.0, -1.0, 0.5])
    weights, state = np.zeros(3), ()
    for _ in range(rounds):
        weights, state = rule(weights, weights + 0.5 * (wanted - weights), state)
    assert np.allclose(weights, wanted, atol=0.05)


def test_servers_are_shown_as_they_are_written():
    assert repr([momentum(), adam()]) == "[momentum(0.9, 1.0), adam(0.01, 0.9, 0.99, 0.001)]"


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: momentum(1.0),
        lambda: momentum(rate=0),
        lambda: adam(float("nan")),
        lambda: adam(beta1=-0.1),
        lambda: adam(beta2=1),
        lambda: adam(tau=0),
        lambda: adam("0.1"),
    ],
)
def test_servers_refuse_wrong_arguments(wrong):
    with pytest.raises(ConfigurationError):
        wrong()
