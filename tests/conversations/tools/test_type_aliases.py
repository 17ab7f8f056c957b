"""A tool's arguments can have the aliases of `type` statements."""

from enum import Enum
from typing import Annotated, Literal

import pytest
from pydantic import Field

from agentbus import Context, Message
from agentbus.conversations.tools._argument_schema import Arguments, WrongArguments
from agentbus.errors import DefinitionError


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Parcel(Message):
    grams: int


type Paint = Colour
type Size = Literal["small", "large"]
type Cents = Annotated[int, Field(le=100)]
type Many[T] = list[T]
type Caller = Context
type Nested = int | list[Nested]
type Unknown = list[NotImported]  # noqa: F821


def aliased(paint: Paint, size: Size, cents: Cents, parcels: Many[Parcel], ctx: Caller): ...


def plain(
    paint: Colour,
    size: Literal["small", "large"],
    cents: Annotated[int, Field(le=100)],
    parcels: list[Parcel],
    ctx: Context,
): ...


def test_alias_has_the_schema_of_its_type():
    arguments = Arguments(aliased)
    assert (arguments.schema, arguments.context) == (Arguments(plain).schema, "ctx")


def test_alias_is_read_as_its_type():
    read = Arguments(aliased).read('{"paint": "red", "size": "small", "cents": 1, "parcels": [{"grams": 2}]}')
    assert read == {"paint": Colour.RED, "size": "small", "cents": 1, "parcels": [Parcel(grams=2)]}


def test_mistake_lists_the_values_of_an_enum_and_a_literal():
    with pytest.raises(WrongArguments, match='"paint": "red" or "blue", "size": "small" or "large"'):
        Arguments(aliased).read("{}")


def test_alias_can_be_recursive():
    def flatten(numbers: Nested): ...

    assert Arguments(flatten).read('{"numbers": [1, [[2]]]}') == {"numbers": [1, [[2]]]}


def test_alias_of_an_undefined_name_is_refused():
    def tool(value: Unknown): ...

    with pytest.raises(DefinitionError, match="'NotImported' is not defined"):
        Arguments(tool)
