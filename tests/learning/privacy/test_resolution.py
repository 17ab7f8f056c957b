"""Secure aggregation warns about values that it rounds off, but not during ordinary training."""

import numpy as np
import pytest

from agentbus.demos.learn import _digits_dataset as digits
from agentbus.learning import Federation, Learner, NamedWeights, Update, homomorphic, masks
from agentbus.learning._weight_layout import ModelLayout
from agentbus.learning.privacy._resolution import rounded_in_sum, rounded_in_update

from ..toys import numbers, simulate


class Constant(Learner):
    def __init__(self, values):
        self.values = values

    def fit(self, weights, plan):
        return Update([np.array(self.values)], samples=100)


@pytest.mark.parametrize("privacy", [masks(2), homomorphic()], ids=["masks", "homomorphic"])
@pytest.mark.parametrize(
    ("values", "nodes"), [([3e9, 0.015], ["a", "b", "coordinator"]), ([2500, 1e-6], ["a", "b"]), ([2500, 0.0], [])]
)
def test_rounded_array_is_named_once(privacy, values, nodes):
    async def work(sim, node):
        federation = Federation(node, NamedWeights({"squares": np.zeros(2)}), privacy=privacy)
        for _ in range(2):
            federation.weights[0][:] = 0
            await numbers(federation, 1)
        return sorted((entry["node"], entry["arrays"]) for entry in sim.logs if "resolution" in entry["event"])

    assert simulate({name: Constant(values) for name in "ab"}, work) == [(node, ["squares"]) for node in nodes]


def rounded(before, after):
    layout = ModelLayout.of(before)
    at = layout.vector(before)
    change = layout.vector(after) - at
    return sorted({*rounded_in_update(layout, at, change), *rounded_in_sum(layout, at, change)})


@pytest.mark.parametrize(
    ("dtype", "after", "places"),
    [
        ("f4", [[1e5], [0.001]], [1]),
        ("f8", [[1e5] * 40 + [0.001]], [0]),
        ("f8", [[1.0, 1e-11]], [0]),
        ("f8", [[1e5] * 1000 + [0.001]], []),  # One of many weights is small by chance.
        ("f4", [[0.1], [1e-10]], []),  # A bias without a gradient collects rounding errors.
        ("f8", [[1e5], [1e-11]], []),
        ("f8", [[0.0], []], []),
    ],
)
def test_small_values_are_distinguished_from_chance_and_from_float_errors(dtype, after, places):
    after = [np.array(each, dtype) for each in after]
    assert rounded([np.zeros_like(each) for each in after], after) == places


def test_large_statistic_does_not_affect_the_trained_arrays():
    before = NamedWeights({"weight": np.zeros(1), "variance": np.ones(1)}, statistics=["variance"])
    assert rounded(before, [np.array([0.001]), np.array([1e9])]) == []


@pytest.mark.parametrize("dtype", ["f4", "f8"])
def test_ordinary_training_is_not_reported(dtype):
    for images in digits.parts(digits.load(dtype)[0], 10, iid=False):
        before = digits.start(dtype)
        for number in range(10):
            after, _ = digits.train(before, images, seed=number)
            assert rounded(before, after) == []
            before = after
