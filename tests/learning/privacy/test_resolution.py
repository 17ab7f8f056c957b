"""Secure aggregation is as exact as the model's arrays, or the round fails."""

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning import Federation, Learner, NamedWeights, Update, homomorphic, masks
from agentbus.learning.privacy._fixed_point import FixedPoint
from agentbus.learning.privacy._resolution import DOUBLE, SINGLE

from ..toys import numbers, simulate

SCHEMES = pytest.mark.parametrize("privacy", [masks(2), homomorphic()], ids=["masks", "homomorphic"])


class Constant(Learner):
    def __init__(self, arrays, samples):
        self.arrays = arrays
        self.samples = samples

    def fit(self, weights, plan):
        return Update(self.arrays, samples=self.samples)


def mean_of(arrays, privacy, start=None):
    """Return the mean of three learners that all send these arrays."""

    async def work(sim, node):
        federation = Federation(node, start or [np.zeros_like(each) for each in arrays], privacy=privacy)
        await numbers(federation, 1)
        return federation.weights

    return simulate({f"bank-{samples}": Constant(arrays, samples) for samples in (7, 900, 4000)}, work)


@SCHEMES
@pytest.mark.parametrize(
    ("dtype", "values"),
    [
        ("f8", [3e9, 0.015, 0.0]),
        ("f8", [1e20, -1e-3]),
        ("f4", [3e9, 0.015, 0.0]),
        ("f8", [1e7, -1e-6, 0.0] * 100),
        ("f4", [20.0, -1e-6, 0.0] * 100),
    ],
)
def test_small_values_are_exact_beside_large_values(privacy, dtype, values):
    values = np.array(values, dtype)
    np.testing.assert_allclose(mean_of([values], privacy)[0], values, rtol=2 * np.finfo(dtype).eps, atol=0)


@SCHEMES
@pytest.mark.parametrize(("dtype", "large", "size"), [("f4", 3e9, 300), ("f8", 1e20, 300), ("f8", 1e60, 1)])
def test_round_fails_if_its_result_cannot_be_exact(privacy, dtype, large, size):
    with pytest.raises(ConfigurationError, match=r"small values of start\[1\] exactly"):
        mean_of([np.full(size, large, dtype), np.array([0.015], dtype)], privacy)


@SCHEMES
def test_large_statistic_costs_no_other_value_its_precision(privacy):
    arrays = {"weight": np.full(300, 1e-5, "f4"), "variance": np.array([1e9, 0.0, 1e-3], "f4")}
    start = NamedWeights({name: np.zeros_like(each) for name, each in arrays.items()}, statistics=["variance"])
    for found, sent in zip(mean_of(list(arrays.values()), privacy, start), arrays.values(), strict=True):
        np.testing.assert_array_equal(found, sent)


@pytest.mark.parametrize("learners", [2, 3, 64, 1000])
@pytest.mark.parametrize("precision", [SINGLE, DOUBLE])
def test_words_of_all_learners_fit_into_one_word_and_stay_within_the_stated_error(learners, precision):
    encoding = FixedPoint.of(precision, learners)
    values = np.array([0.5, -0.5, 1e-9, 1e-20])
    total = np.concatenate(list(encoding.split(values.copy()))) * learners
    assert np.abs(total).max() <= 2**30
    error = np.abs(encoding.join(total.astype(np.int32), 0) - values * learners).max()
    assert error <= encoding.error(0, learners) + 1e-20 <= 2.0 ** (30 - precision) + 1e-20
