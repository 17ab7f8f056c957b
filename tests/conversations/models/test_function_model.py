"""Functions as models."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from typing import Any

import pytest

from agentbus.conversations._chat_types import Call, Said, Usage
from agentbus.conversations.models import Model
from agentbus.conversations.models._function_model import Function
from agentbus.errors import ConfigurationError, DefinitionError

from .asking import HELLO, LOOKUP, answer


async def generator(messages: list[Any], tools: list[Any]) -> AsyncIterator[object]:
    await asyncio.sleep(0)
    yield "Hello"


def plain_generator(messages: list[Any], tools: list[Any]) -> Iterator[object]:
    yield "Hello"


async def coroutine(messages: list[Any], tools: list[Any]) -> str:
    return "Hello"


@pytest.mark.parametrize(
    "function", [generator, plain_generator, coroutine, lambda messages, tools: "Hello", lambda *_: ["Hello"]]
)
async def test_function_answers_in_any_form(function: Function) -> None:
    assert await answer(Model(function).open()) == ["Hello"]


async def test_function_gets_messages_and_tools_as_openai_has_them() -> None:
    given: list[Any] = []
    said = (*HELLO, Said("assistant", "", (Call("a", "lookup", "{}"),)), Said("tool", "hot", call_id="a"))
    await answer(Model(lambda messages, tools: given.extend((messages, tools)) or "Hello").open(), said, [LOOKUP])
    messages, tools = given
    assert messages == [
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "Hello"},
        {
            "role": "assistant",
            "content": None,
            "tool_calls": [{"id": "a", "type": "function", "function": {"name": "lookup", "arguments": "{}"}}],
        },
        {"role": "tool", "tool_call_id": "a", "content": "hot"},
    ]
    function = {"name": "lookup", "description": "Finds pages.", "parameters": LOOKUP.schema}
    assert tools == [{"type": "function", "function": function}]


async def test_function_calls_tools() -> None:
    short = {"name": "lookup", "arguments": {"query": "tea"}}
    long = {"id": "b", "type": "function", "function": {"name": "lookup", "arguments": '{"query": "milk"}'}}
    own = Call("c", "lookup", "{}")
    heard = await answer(Model(lambda messages, tools: [short, long, own, Usage(1, 2)]).open())
    assert heard == [
        Call("call_0", "lookup", '{"query": "tea"}'),
        Call("b", "lookup", '{"query": "milk"}'),
        own,
        Usage(1, 2),
    ]


async def test_function_is_closed_with_its_reader() -> None:
    closed: list[str] = []

    async def endless(messages: list[Any], tools: list[Any]) -> AsyncIterator[str]:
        try:
            while True:
                yield "on"
        finally:
            closed.append("now")

    async with aclosing(Model(endless).open().chat(HELLO, ())) as pieces:
        await anext(pieces)
    assert closed == ["now"]


async def test_function_that_raises_is_heard() -> None:
    with pytest.raises(ZeroDivisionError):
        await answer(Model(lambda messages, tools: str(1 // 0)).open())


@pytest.mark.parametrize(("given", "told"), [(None, "produced None"), ({"nme": "lookup"}, "is not a tool call")])
async def test_function_is_told_what_is_no_answer(given: object, told: str) -> None:
    with pytest.raises(ConfigurationError, match=told):
        await answer(Model(lambda messages, tools: given).open())


def test_function_with_other_arguments_is_refused_at_once() -> None:
    def short(messages: list[Any]) -> str:
        return ""

    with pytest.raises(DefinitionError, match=r"Write `async def short\(messages, tools\)`"):
        Model(short)  # type: ignore[arg-type]
