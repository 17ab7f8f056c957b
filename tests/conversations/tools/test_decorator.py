"""`@tool`: what a model is told of a method, and the mistakes that an import reports."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable
from typing import Any, Literal

import pytest

from agentbus import Agent, Context
from agentbus.conversations.tools import as_tool, tool
from agentbus.errors import DefinitionError

from .world import Library, Title


def offer_of(function: Any) -> Any:
    return as_tool(function).offer


def test_offer_comes_from_the_signature_and_the_docstring() -> None:
    offer = offer_of(Library().lookup)
    assert (offer.name, offer.description) == ("lookup", "Finds books.")
    assert offer.schema == {
        "type": "object",
        "additionalProperties": False,
        "properties": {
            "query": {"type": "string", "description": "words of the title, in any order."},
            "limit": {"type": "integer", "default": 5, "description": "how many books at most."},
        },
        "required": ["query"],
    }


def test_a_message_as_argument_is_described_and_the_context_is_left_out() -> None:
    fields = {"name": {"type": "string"}, "pages": {"type": "integer"}}
    schema = offer_of(Library().lend).schema
    assert schema["properties"] == {"title": {"type": "object", "properties": fields, "additionalProperties": False}}


async def test_a_tool_stays_a_method() -> None:
    assert [book.title for book in await Library().lookup("Momo")] == ["Momo"]


def test_plain_functions_are_tools() -> None:
    def add(a: int, b: int = 1) -> int:
        """Adds."""
        return a + b

    assert offer_of(add).schema["required"] == ["a"]


def test_awkward_names_of_arguments_work() -> None:
    def make(schema: str, model_config: int, _x: Literal["a", "b"] = "a", default: Any = object) -> None:
        """Makes."""

    assert list(offer_of(make).schema["properties"]) == ["schema", "model_config", "_x", "default"]


def no_type(self: Any, query) -> str:  # type: ignore[no-untyped-def]
    """Finds."""
    return query


def no_docstring(self: Any, query: str) -> str:
    return query


def many(self: Any, *query: str) -> str:
    """Finds."""
    return ""


def unknown(self: Any, query: Nowhere) -> str:  # type: ignore[name-defined]  # noqa: F821  # pyright: ignore
    """Finds."""
    return ""


def no_json(self: Any, query: Callable[[], AsyncIterator[str]], agent: Agent) -> str:
    """Finds."""
    return ""


async def parts(self: Any) -> AsyncIterator[str]:
    """Finds."""
    yield ""


@pytest.mark.parametrize(
    ("function", "told"),
    [
        (no_type, "Write, for example, `query: str`"),
        (no_docstring, "Write a docstring"),
        (many, "Write, for example, `query: list\\[str\\]`"),
        (unknown, "'Nowhere' is not defined. Define or import it above"),
        (no_json, "Use JSON types"),
        (parts, "Return a list"),
        (lambda self: "", "Use a function with a name"),
        (staticmethod(no_docstring), "Write it above a method"),
        (3, "Write it above a method"),
    ],
)
def test_wrong_use_says_what_to_write(function: Any, told: str) -> None:
    with pytest.raises(DefinitionError, match=told):
        tool(function)


@pytest.mark.parametrize("words", [{"tags": "books"}, {"tags": [3]}, {"timeout_s": 0}, {"timeout_s": "1"}])
def test_wrong_settings_are_refused(words: Any) -> None:
    with pytest.raises(DefinitionError):
        tool(**words)


def test_a_method_without_its_agent_is_refused() -> None:
    with pytest.raises(DefinitionError, match=r"Write self\.lookup"):
        as_tool(Library.lookup)


def test_other_decorators_keep_a_tool_or_are_refused() -> None:
    def kept(function: Any) -> Any:
        @functools.wraps(function)
        async def inner(*arguments: Any, **named: Any) -> Any:
            return await function(*arguments, **named)

        return inner

    def hiding(function: Any) -> Any:
        async def inner(*arguments: Any) -> Any:
            return await function(*arguments)

        return inner

    class Shop(Agent):
        @kept
        @tool
        async def price(self, item: Title, ctx: Context) -> int:
            """Tells a price."""
            return 3

    assert offer_of(Shop().price).name == "price"
    assert {spec.name for spec in Shop.behaviors.rpc} == {"find_tools", "call_tool"}
    with pytest.raises(DefinitionError, match=r"functools\.wraps"):

        class Hidden(Agent):  # pyright: ignore[reportUnusedClass]
            @hiding
            @tool
            async def price(self, item: str) -> int:
                """Tells a price."""
                return 3


def test_a_mixin_brings_its_tools_and_static_ones_are_refused() -> None:
    class Mixin:
        @tool
        async def greet(self) -> str:
            """Greets."""
            return "hello"

    class Host(Mixin, Agent):
        pass

    assert {spec.name for spec in Host.behaviors.rpc} == {"find_tools", "call_tool"}
    with pytest.raises(DefinitionError, match="is static"):

        class Static(Agent):  # pyright: ignore[reportUnusedClass]
            @staticmethod
            @tool
            async def greet() -> str:
                """Greets."""
                return "hello"


def test_agents_without_tools_get_no_behavior_and_names_can_not_clash() -> None:
    class Plain(Agent):
        pass

    class More(Library):
        @tool
        async def more(self) -> None:
            """Does more."""

    assert Plain.behaviors.rpc == ()
    assert More.behaviors.rpc == Library.behaviors.rpc
    with pytest.raises(DefinitionError, match="Rename it"):

        class Clashing(Agent):  # pyright: ignore[reportUnusedClass]
            @tool
            async def call_tool(self) -> None:
                """Calls."""
