"""Weights of all types of numbers: how they travel, their means, and what is refused."""

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning import Federation, eight_bit
from agentbus.learning._weight_serialization import arrays, fault, flat, forms, pack, shaped, unpack
from agentbus.testing import Simulation

from .toys import Adds

TYPES = ["?", "i1", ">i2", "i8", "u1", "u8", "f2", "f4", "f8", ">f4", ">f8", "c8", "c16", ">c16"]
SHAPES = [(), (0,), (0, 3), (3,), (2, 3)]


@pytest.mark.parametrize("dtype", TYPES)
@pytest.mark.parametrize("shape", SHAPES, ids=str)
def test_weights_of_each_type_travel_and_become_a_vector(dtype, shape):
    array = np.ones(shape, dtype)
    if array.dtype.kind == "c":
        array = array * (1 - 2j)
    sent = arrays([array, np.zeros(2, dtype)], "weights")
    came = unpack(forms(sent), pack(sent))
    again = shaped(flat(sent), sent)
    assert fault(came, forms(sent)) == ""
    for one, two, three in zip(sent, came, again, strict=True):
        assert np.array_equal(one, two)
        assert np.array_equal(one, three)
        assert one.shape == two.shape == three.shape
        assert one.dtype == three.dtype


@pytest.mark.parametrize("dtype", ["f8", ">f8", "c16", "i4"])
def test_vector_keeps_the_digits_of_wide_types(dtype):
    assert flat([np.array([123456789], dtype)])[0] == 123456789


def test_views_keep_their_order():
    array = np.arange(12).reshape(3, 4)[::-1, ::2].T
    complex_ = array * 1j
    assert np.array_equal(unpack(forms([array]), pack([array]))[0], array)
    assert np.array_equal(shaped(flat([complex_]), [complex_])[0], complex_)


def test_integers_and_booleans_stay_within_their_types():
    like = [np.zeros(3, "u1"), np.zeros(3, "i1"), np.zeros(3, "?")]
    numbers = np.array([300.0, -2.0, 1.6, 300.0, -200.0, -1.6, 0.4, 0.6, -1.0])
    assert [each.tolist() for each in shaped(numbers, like)] == [[255, 0, 2], [127, -128, -2], [False, True, False]]


@pytest.mark.parametrize("dtype", ["g", "G", "V2", "O", "U1", "m8[s]", "M8[s]"])  # ml_dtypes' bfloat16 is a kind of V2
def test_what_is_no_number_of_numpy_is_refused(dtype):
    with pytest.raises(ConfigurationError, match=r"start\[1\]: use an array of numbers of numpy's types"):
        arrays([np.zeros(1), np.zeros(1, dtype)], "start")


def test_complex_numbers_are_not_taken_for_real_ones():
    real, imaginary = [np.zeros(2)], [np.zeros(2, complex)]
    assert fault(imaginary, forms(real)) == fault(real, forms(imaginary)) == "wrong shape"
    assert fault([np.array([1, complex(0, np.nan)])], forms(imaginary)) == "not finite"


@pytest.mark.parametrize("compress", [None, eight_bit()], ids=["whole", "compressed"])
def test_federation_trains_weights_of_all_types(compress):
    start = [np.zeros(shape, dtype) for dtype in TYPES for shape in SHAPES]

    async def scenario(sim):
        for name in ("a", "b"):
            await sim.node(name, agents=[Adds(2)])
        federation = Federation(await sim.node("coordinator"), start, name="toys", compress=compress)
        rounds = [done.counted async for done in federation.rounds(3)]
        return rounds, federation.weights

    rounds, weights = Simulation(seed=1).run(scenario)
    assert rounds == [("a", "b")] * 3
    for before, after in zip(start, weights, strict=True):
        assert (before.dtype, before.shape) == (after.dtype, after.shape)
        assert np.allclose(after, np.full(before.shape, 6).astype(before.dtype), atol=0.05)
