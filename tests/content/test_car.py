"""CAR files are read as they come, and never believed."""

from __future__ import annotations

import io
import tracemalloc
from contextlib import suppress
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus.content._car import VERSION_2, frame, read_car, write_header
from agentbus.content._cid import MAX_BLOCK, RAW, cid_of, write_number
from agentbus.errors import ContentInvalid

BLOCKS = [(cid_of(RAW, data), data) for data in (b"", b"abc", bytes(MAX_BLOCK))]
ROOT = BLOCKS[1][0]
CAR = write_header([ROOT]) + frame(*BLOCKS[1])


class Pipe(io.BytesIO):
    """Gives at most 1,000 bytes at a time."""

    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(min(size or 0, 1000))


@pytest.mark.parametrize("roots", [0, 1, 23, 24, 255, 256, 20_000])
def test_a_car_file_is_read_as_it_was_written(roots: int) -> None:
    stream = Pipe(write_header([ROOT] * roots) + b"".join(frame(*block) for block in BLOCKS))
    found, blocks = read_car(stream)
    assert found == (ROOT,) * roots
    assert list(blocks) == BLOCKS


def test_a_car_file_has_the_bytes_that_other_programs_expect() -> None:
    """As `@ipld/car` 5 reads and writes them."""
    assert write_header([ROOT])[:18].hex() == "3aa265726f6f747381d82a58250001551220"
    assert write_header([ROOT])[-9:] == b"\x67version\x01"


def test_a_car_file_of_version_2_is_read_without_its_index() -> None:
    sizes = [0, 0, 51 + 9, len(CAR), 51 + 9 + len(CAR)]
    head = write_number(len(VERSION_2)) + VERSION_2 + b"".join(size.to_bytes(8, "little") for size in sizes)
    roots, blocks = read_car(io.BytesIO(head + bytes(9) + CAR + b"index"))
    assert (roots, list(blocks)) == ((ROOT,), [BLOCKS[1]])


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"", "an empty file"),
        (b"hello world", "not a (valid )?CAR file|cut short"),
        (write_number(10**12) + b"x", "a section has 1,000,000,000,000 bytes, and the limit is"),
        (CAR[:5], "cut short, although the blocks before the cut are intact"),
        (CAR[:-1], "cut short, although the blocks before the cut are intact"),
        (CAR + b"\x80", "cut short, although the blocks before the cut are intact"),
        (CAR + write_number(10**12) + b"x", "a section has 1,000,000,000,000 bytes, and the limit is"),
        (b"\xff" * 20, "not a valid CAR file: the length of a section has more than 63 bits"),
        ("これはテキストです".encode(), "not a valid CAR file: the length of a section has more than 63 bits"),
        (b"\x80" * 9 + b"\x01", "not a valid CAR file: the length of a section has more than 63 bits"),
        (CAR + b"\xff" * 20, "not a valid CAR file: the length of a section has more than 63 bits"),
        (CAR[:-1] + b"x", f"{ROOT} does not match its address"),
        (b"\x03\xa1\x61x", "does not start with a CAR header"),
        (b"\x09\x9b" + b"\xff" * 8, "does not start with a CAR header"),
        (write_number(10) + VERSION_2 + bytes(40), "padding of -51 bytes"),
        (write_number(10) + VERSION_2 + b"\xff" * 40, "padding of 18,446,744,073,709,551,564 bytes"),
    ],
)
def test_what_is_no_car_file_says_why_and_takes_no_memory(data: bytes, says: str) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(ContentInvalid, match=says):
            list(read_car(io.BytesIO(data))[1])
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_the_error_for_random_bytes_names_the_expected_format() -> None:
    rng = Random(1)
    for _ in range(5000):
        with pytest.raises(ContentInvalid, match="CAR file"):
            read_car(io.BytesIO(rng.randbytes(200)))


@given(st.binary(max_size=100), st.integers(0, len(CAR)))
def test_any_bytes_are_a_car_file_or_a_typed_error(data: bytes, at: int) -> None:
    for tried in (write_number(len(data)) + data, CAR[:at] + data + CAR[at:]):
        with suppress(ContentInvalid):
            list(read_car(io.BytesIO(tried))[1])
