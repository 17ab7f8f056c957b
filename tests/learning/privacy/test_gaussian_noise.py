"""Noise in the sums of a federation and in gradients, and what it tells about one participant."""

from __future__ import annotations

import os
import sys

import numpy as np
import pytest
from scipy.stats import kstest

from agentbus.errors import ConfigurationError
from agentbus.learning.privacy._epsilon_accounting import epsilon, sigma_for, total_epsilon
from agentbus.learning.privacy._gaussian_noise import clip_change, noise, noisy_gradients

AT = np.array([1.0, 2.0, 3.0, 4.0], np.float32)


def test_noise_clips_each_change_and_ignores_samples():
    far, near = AT + np.array([30, 40, 0, 0], np.float32), AT + np.array([0, 0, 0, 0.5], np.float32)
    new = noise(0.0, clip=1.0)([far, near], [1, 1000], AT).vector
    assert new == pytest.approx(AT + np.array([0.6, 0.8, 0, 0.5]) / 2)


def test_noise_divides_by_the_expected_number_of_learners():
    new = noise(0.0, clip=1.0).expecting(4.0)([AT + np.array([1, 0, 0, 0], np.float32)], [1], AT).vector
    assert new == pytest.approx(AT + np.array([0.25, 0, 0, 0]))


def test_noise_has_the_stated_deviation_also_in_a_round_that_drew_nobody():
    at = np.zeros(20_000, np.float32)
    for updates in ([], [at, at]):
        new = noise(4.0, clip=0.5, seed=1).expecting(10.0)(updates, [1] * len(updates), at).vector
        assert new.std() == pytest.approx(4.0 * 0.5 / 10, rel=0.02)
        assert abs(new.mean()) < 0.01


def test_noise_is_new_in_each_round_and_repeatable_only_with_a_seed():
    rule, again = noise(seed=7), noise(seed=7)
    first, second = rule([AT], [1], AT).vector, rule([AT], [1], AT).vector
    assert (first == again([AT], [1], AT).vector).all()
    assert (second == again.expecting(1.0)([AT], [1], AT).vector).all()
    assert (first != second).all()
    assert (noise()([AT], [1], AT).vector != noise()([AT], [1], AT).vector).all()


@pytest.mark.parametrize(
    "wrong", [{"sigma": -1}, {"sigma": float("nan")}, {"clip": 0}, {"clip": "1"}, {"learners": 0}, {"learners": 2.5}]
)
def test_noise_refuses_wrong_arguments(wrong: dict[str, float]):
    with pytest.raises(ConfigurationError, match=next(iter(wrong))):
        noise(**wrong)


def test_noise_without_a_seed_is_gaussian_and_made_of_the_secure_bytes_alone(monkeypatch):
    def draw():
        monkeypatch.setattr(os, "urandom", np.random.default_rng(5).bytes)
        (gradient,) = noisy_gradients([np.zeros((0, 3, 3))], sigma=1.0, clip=1.0, batch=1)
        return gradient, noise(2.0, clip=3.0).expecting(6.0)([], [], np.zeros(100_001)).vector

    (gradient, found), (same_gradient, same) = draw(), draw()
    assert np.array_equal(found, same)
    assert np.array_equal(gradient, same_gradient)
    assert kstest(found, "norm").pvalue > 0.01
    assert len(np.unique(np.abs(found))) == found.size


def test_noise_of_a_resumed_run_is_repeatable_and_new():
    drawn = [noise(seed=7).resumed(releases)([], [], AT).vector for releases in (0, 1, 2, 2)]
    assert len({each.tobytes() for each in drawn}) == 3
    assert np.array_equal(drawn[2], drawn[3])


def test_noise_for_a_hidden_sum_equals_noise_for_single_updates():
    changes = [np.array([30.0, 40, 0, 0]), np.array([0, 0, 0, 0.5])]
    hidden = noise(seed=3).expecting(5.0).add_to_sum(sum(clip_change(each, 1.0) for each in changes), AT)
    assert hidden == pytest.approx(noise(seed=3).expecting(5.0)([AT + each for each in changes], [1, 9], AT).vector)


@pytest.mark.parametrize(("size", "length"), [(0.0, 0.0), (1e-300, 0.0), (0.25, 0.5), (10.0, 2.0), (-1e308, 2.0)])
def test_clip_change_limits_the_length_of_any_finite_change(size, length):
    assert np.linalg.norm(clip_change(np.full(4, size), 2.0)) == pytest.approx(length)


def test_total_epsilon_composes_rounds_with_different_noise():
    assert total_epsilon([(4, 0.1, 30), (4, 0.1, 70)], 1e-5) == pytest.approx(total_epsilon([(4, 0.1, 100)], 1e-5))
    # Without sampling, 1 / sigma^2 adds up over the rounds.
    assert total_epsilon([(2, 1, 1), (4, 1, 12)], 1e-5) == pytest.approx(
        epsilon(sample=1, sigma=1, rounds=1, delta=1e-5)
    )
    assert total_epsilon([(4, 1, 5), (0, 1, 1)], 1e-5) == float("inf")
    assert total_epsilon([(0, 1, 0)], 1e-5) == total_epsilon([], 1e-5) == 0


def test_epsilon_is_that_of_the_literature():
    assert epsilon(sample=0.01, sigma=4, rounds=10_000, delta=1e-5) == pytest.approx(1.035, rel=0.01)
    assert noise(4.0).epsilon(sample=0.01, rounds=10_000) == epsilon(sample=0.01, sigma=4, rounds=10_000, delta=1e-5)


def test_epsilon_of_no_rounds_and_of_no_noise():
    assert epsilon(sample=0.5, sigma=1, rounds=0, delta=1e-5) == 0
    assert epsilon(sample=0.5, sigma=0, rounds=1, delta=1e-5) == float("inf")


def test_sigma_for_is_the_least_that_keeps_the_epsilon():
    wanted = epsilon(sample=1, sigma=4.0, rounds=100, delta=1e-5)
    sigma = sigma_for(wanted, sample=1, rounds=100, delta=1e-5)
    assert sigma == pytest.approx(4.0, rel=0.001)
    assert epsilon(sample=1, sigma=sigma, rounds=100, delta=1e-5) <= wanted


@pytest.mark.parametrize("wrong", [{"sample": 1.5}, {"sigma": -1}, {"rounds": -1}, {"rounds": 1.5}, {"delta": 0}])
def test_epsilon_refuses_wrong_arguments(wrong: dict[str, float]):
    with pytest.raises(ConfigurationError, match=next(iter(wrong))):
        epsilon(**{"sample": 0.1, "sigma": 1.0, "rounds": 1, "delta": 1e-5, **wrong})  # type: ignore[arg-type]


def test_epsilon_says_which_extra_is_missing(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(sys.modules, "dp_accounting", None)
    with pytest.raises(ConfigurationError, match=r'pip install "agentbus-network\[privacy\]"'):
        epsilon(sample=0.1, sigma=1.0, rounds=1, delta=1e-5)


def test_noisy_gradients_clip_each_example_over_all_arrays():
    matrix = np.zeros((2, 2, 1), np.float32)
    matrix[0], matrix[1] = 3.0, 0.1
    bias = np.array([np.sqrt(82.0), 0.0])  # the first example's gradient has length 10
    shifts = noisy_gradients([matrix, bias], sigma=0.0, clip=1.0, batch=2)
    assert [(each.shape, each.dtype) for each in shifts] == [((2, 1), np.float32), ((), np.float64)]
    assert shifts[0] == pytest.approx(np.full((2, 1), (0.3 + 0.1) / 2))
    assert shifts[1] == pytest.approx(np.sqrt(82.0) / 20)


def test_noisy_gradients_of_no_examples_are_noise():
    (found,) = noisy_gradients([np.zeros((0, 20_000))], sigma=2.0, clip=3.0, batch=10, rng=np.random.default_rng(1))
    assert found.std() == pytest.approx(0.6, rel=0.02)


def test_noisy_gradients_refuse_arrays_of_different_examples():
    for wrong in ([np.zeros((2, 3)), np.zeros((3, 3))], [np.zeros(())], []):
        with pytest.raises(ConfigurationError, match="examples"):
            noisy_gradients(wrong, sigma=1.0, clip=1.0, batch=1)
    with pytest.raises(ConfigurationError, match="batch=0"):
        noisy_gradients([np.zeros((2, 3))], sigma=1.0, clip=1.0, batch=0)
