"""Compressed changes: what they keep, what they make up for later, and false messages."""

from __future__ import annotations

import struct

import numpy as np
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from agentbus.errors import ConfigurationError
from agentbus.learning._update_compression import Residual, compression, eight_bit, top_k

BOTH = [top_k(0.1), eight_bit()]


def change_of(size, number=0, kind="f4"):
    return np.random.default_rng(number).standard_normal(size).astype(kind)


def test_top_k_sends_only_the_greatest_changes():
    change = np.array([0.1, -5.0, 0.0, 3.0, 0.2, -0.3])
    data = top_k(0.3).encode(change)
    assert data == struct.pack("<2I2f", 1, 3, -5.0, 3.0)
    assert top_k(0.3).decode(data, 6).tolist() == [0, -5, 0, 3, 0, 0]


@pytest.mark.parametrize("size", [1, 1023, 1024, 1025, 5000])
def test_eight_bit_is_off_by_half_a_step_at_most(size):
    change = change_of(size, kind="f8")
    data = eight_bit().encode(change)
    assert len(data) == size + 4 * -(-size // 1024)
    for start in range(0, size, 1024):
        block = slice(start, start + 1024)
        step = np.abs(change[block]).max() / 127
        assert np.abs(eight_bit().decode(data, size)[block] - change[block]).max() <= step * 0.50001


@pytest.mark.parametrize("way", BOTH, ids=repr)
@pytest.mark.parametrize("change", [np.zeros(0), np.zeros(3), np.full(3, 1e-45, "f4"), np.full(3, 1e-300)], ids=repr)
def test_compression_keeps_nothing_as_nothing(way, change):
    assert np.allclose(way.decode(way.encode(change), change.size), 0, atol=1e-44)


@pytest.mark.parametrize("way", BOTH, ids=repr)
@pytest.mark.parametrize("value", [np.nan, np.inf, 1e300])
def test_compression_shows_that_a_change_is_not_finite(way, value):
    change = change_of(2000, kind="f8")
    change[1500] = value
    assert not np.isfinite(way.decode(way.encode(change), 2000)).all()


@pytest.mark.parametrize("way", BOTH, ids=repr)
def test_residual_makes_up_for_what_was_lost(way):
    residual, sent, wanted = Residual(), np.zeros(3000), np.zeros(3000)
    for number in range(50):
        change = change_of(3000, number)
        wanted += change
        sent += way.decode(residual.add(change, way), 3000)
    everything = top_k(1)
    sent += everything.decode(residual.add(np.zeros(3000, "f4"), everything), 3000)
    assert np.allclose(sent, wanted, atol=1e-4)


@pytest.mark.parametrize("way", BOTH, ids=repr)
def test_residual_begins_anew_after_what_is_not_finite_and_for_another_model(way):
    residual, change = Residual(), change_of(2000)
    residual.add(np.full(2000, np.nan, "f4"), way)
    assert residual.add(change, way) == way.encode(change)
    assert residual.add(change[:1000], way) == way.encode(change[:1000])


@seed(29)
@settings(max_examples=100, deadline=None, database=None)
@given(st.binary(max_size=80), st.integers(0, 60), st.sampled_from(BOTH))
def test_compression_reads_any_bytes_or_says_what_is_wrong(data, size, way):
    try:
        change = way.decode(data, size)
    except ValueError:
        return
    assert change.shape == (size,)
    assert change.dtype == np.float32


@pytest.mark.parametrize("places", [(1, 1), (3, 1), (1, 20), (1, 2**32 - 1)])
def test_top_k_refuses_false_places(places):
    with pytest.raises(ValueError, match="out of order"):
        top_k(0.1).decode(struct.pack("<2I2f", *places, 1.0, 1.0), 20)


@pytest.mark.parametrize("way", BOTH, ids=repr)
def test_compression_refuses_a_false_length_before_it_makes_a_model(way):
    data = way.encode(change_of(2000))
    for false in (b"", data[:-1], data + b"0"):
        with pytest.raises(ValueError, match="bytes instead of"):
            way.decode(false, 2000)
    with pytest.raises(ValueError, match="bytes instead of"):
        way.decode(data, 2**60)


@pytest.mark.parametrize("way", [*BOTH, top_k(1), top_k(1e-05), top_k(1 / 3)], ids=repr)
def test_compression_is_made_again_from_what_it_says_of_itself(way):
    assert compression(way.spec()) == way
    assert repr(way) == way.spec()


@pytest.mark.parametrize(
    "spec", ["", "top_k", "top_k()", "top_k(0)", "top_k(2)", "top_k(1e)", "top_k(nan)", "eight_bit(1)", "x" * 10**6]
)
def test_compression_refuses_any_other_text(spec):
    with pytest.raises(ValueError) as caught:  # noqa: PT011
        compression(spec)
    assert len(str(caught.value)) < 200


@pytest.mark.parametrize("share", [0, -1, 1.1, float("nan"), "0.1"])
def test_top_k_refuses_wrong_arguments(share):
    with pytest.raises(ConfigurationError):
        top_k(share)
