"""Messages in a module whose annotations are not strings, with `type` statements and unquoted references."""

from enum import IntEnum
from typing import Literal

import pytest

from agentbus import Message
from agentbus.errors import DefinitionError


class Level(IntEnum):
    UNKNOWN = 0
    HIGH = 1


type Priority = Level
type Text = str
type Name = Text
type Many[T] = list[T]
type Maybe[T] = T | None
type Children = list[Tree]
type Size = Literal["small", "large"]
type Unknown = list[NotImported]  # noqa: F821


class Tree(Message):
    name: Name = ""
    children: Children
    left: Tree | None = None
    by_name: dict[Name, Tree]


def fields_of(kind):
    return [(each.name, each.number, each.type, each.is_repeated, each.has_presence) for each in kind.DESCRIPTOR.fields]


def test_alias_declares_the_same_field_as_its_type():
    class Aliased(Message):
        priority: Priority
        counts: Many[int]
        name: Maybe[Name]

    class Plain(Message):
        priority: Level
        counts: list[int]
        name: str | None

    assert fields_of(Aliased) == fields_of(Plain)
    assert Aliased(priority=Level.HIGH).priority is Level.HIGH


def test_message_names_itself_without_quotes():
    leaf = Tree(name="leaf")
    tree = Tree.FromString(Tree(children=[leaf], left=leaf, by_name={"a": leaf}).SerializeToString())
    assert [tree.children[0], tree.left, tree.by_name["a"]] == [leaf] * 3


def test_message_that_names_itself_can_be_declared_again():
    for _ in range(2):

        class Link(Message):
            following: Link | None = None

    assert Link(following=Link()).following == Link()


def test_field_does_not_hide_the_type_with_its_name():
    class Upload(Message):
        data: bytes = b""
        bytes: int = 0

    assert Upload(data=b"ab", bytes=2).data == b"ab"


@pytest.mark.parametrize(
    ("kind", "error"), [(Size, "write `str`, or an IntEnum"), (Unknown, "'NotImported' is not known")]
)
def test_alias_of_an_unusable_type_is_refused(kind, error):
    with pytest.raises(DefinitionError, match=error):

        class Refused(Message):
            value: kind


def test_union_of_the_message_and_another_type_is_refused():
    with pytest.raises(DefinitionError, match="a field can have only one type"):

        class Mixed(Message):
            value: Mixed | int
