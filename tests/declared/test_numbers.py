"""Numbers of fields: derived from names, and fixed for ever."""

from __future__ import annotations

import random
import string

import pytest
from google.protobuf.empty_pb2 import Empty

from agentbus import Message, field
from agentbus.declared._class_parser import number_of
from agentbus.errors import DefinitionError


def test_numbers_are_those_of_the_stored_format():
    assert {name: number_of(name) for name in ("room", "celsius", "tags", "at", "x")} == {
        "room": 121_324,
        "celsius": 88_594,
        "tags": 162_461,
        "at": 200_829,
        "x": 225_764,
    }


@pytest.mark.slow
def test_numbers_take_three_bytes_and_none_is_protobufs_own():
    chance = random.Random(1)
    names = {"".join(chance.choices(string.ascii_lowercase + "_", k=6)) for _ in range(50_000)}
    numbers = {number_of(name) for name in names}
    assert min(numbers) >= 2_048
    assert max(numbers) <= 262_143
    assert not numbers & set(range(19_000, 20_000))
    assert len(numbers) > 40_000, "they are spread"


def test_a_field_that_is_inserted_or_moved_changes_no_stored_message():
    class Before(Message, package="numbers"):
        room: str
        celsius: float = 0.0

    class After(Message, package="numbers"):
        celsius: float = 0.0
        wet: bool = False
        room: str

    read = After.FromString(Before(room="hall", celsius=3.0).SerializeToString())
    assert (read.room, read.celsius, read.wet) == ("hall", 3.0, False)


def test_a_number_can_be_given():
    class Given(Message, package="numbers"):
        room: str = field(number=1)
        wet: bool = field(default=False, number=2)

    assert [one.number for one in Given.DESCRIPTOR.fields] == [1, 2]
    assert Given(room="x").SerializeToString() == b"\x0a\x01x"


def test_two_names_of_one_number_are_told():
    one, other = colliding()
    body = {"__module__": __name__, "__qualname__": "Both", "__annotations__": {one: int, other: int}}
    with pytest.raises(
        DefinitionError, match=f"Both.{other}: the field '{one}' also has the number .* `field\\(number=1\\)`"
    ):
        type(Message)("Both", (Message,), dict(body), package="numbers")
    kept = type(Message)("Both", (Message,), {**body, other: field(number=1)}, package="numbers")
    assert kept.DESCRIPTOR.fields_by_name[one].number == number_of(one)


def colliding() -> tuple[str, str]:
    seen: dict[int, str] = {}
    for count in range(10_000):
        name = f"f{count}"
        other = seen.setdefault(number_of(name), name)
        if other != name:
            return other, name
    raise AssertionError("no two names have one number")


@pytest.mark.parametrize("number", [0, -1, 19_000, 19_999, 2**29, 1.0, "3", True])
def test_a_number_that_is_none_is_refused(number):
    with pytest.raises(DefinitionError, match="write a whole number"):

        class Wrong(Message, package="numbers"):
            x: int = field(number=number)


def test_a_message_without_fields_is_one():
    class Nothing(Message, package="numbers"):
        """Says that it is time."""

    assert Nothing().SerializeToString() == Empty().SerializeToString()
