"""The digits of the learning demo: how they are parted, and what the small network makes of them."""

import numpy as np
import pytest

from agentbus.demos.learn import _digits_dataset as digits


@pytest.mark.parametrize("iid", [True, False])
def test_parts_have_each_image_once(iid):
    images, tests = digits.load("f8")
    assert (len(images.y), len(tests.y)) == (1437, 360)
    parts = digits.parts(images, 10, iid=iid)
    rows = np.concatenate([each.x for each in parts])
    assert np.array_equal(np.sort(rows, axis=0), np.sort(images.x, axis=0))
    kinds = [len(np.unique(each.y)) for each in parts]
    assert min(kinds) == 10 if iid else max(kinds) <= 4


@pytest.mark.parametrize("kind", ["f4", "f8"])
def test_network_learns_in_its_type(kind):
    images, tests = digits.load(kind)
    weights, loss = digits.train(digits.start(kind), images, epochs=5)
    assert digits.accuracy(weights, tests) > 0.95
    assert loss < 0.25
    assert {each.dtype for each in weights} == {np.dtype(kind)}
