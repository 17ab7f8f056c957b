"""A team's own decorators above agentbus's: they are called, or refused when the class is made."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, every, on, rpc
from agentbus.errors import DefinitionError
from bench._harness.waiting import until

calls: list[str] = []


def timed(function: Any) -> Any:
    @functools.wraps(function)
    async def wrapper(*arguments: Any) -> Any:
        calls.append(function.__name__)
        return await function(*arguments)

    return wrapper


def hiding(function: Any) -> Any:
    async def wrapper(*arguments: Any) -> Any:
        return await function(*arguments)

    return wrapper


class Mixin:
    @timed
    @rpc(StringValue, StringValue)
    async def price(self, what: StringValue, ctx: Context) -> StringValue:
        return what


class Shop(Mixin, Agent):
    def __init__(self) -> None:
        self.heard: list[str] = []

    @timed
    @timed
    @on(StringValue)
    async def hear(self, word: StringValue, ctx: Context) -> None:
        self.heard.append(word.value)


async def test_wrapped_behaviors_are_called_through_their_decorators(url: str) -> None:
    calls.clear()
    shop = Shop()
    async with Node(url, agents=[shop]) as node:
        await node.publish(StringValue(value="x"))
        await until(lambda: shop.heard == ["x"])
        assert (await node.request(Shop.price, StringValue(value="30"))).value == "30"
    assert calls == ["hear", "hear", "price"]


@pytest.mark.parametrize("mark", [on(StringValue), rpc(StringValue, StringValue), every(1.0)])
def test_a_decorator_that_hides_a_behavior_is_refused(mark: Callable[[Any], Any]) -> None:
    async def hear(self: Any, message: Any, ctx: Any = None) -> None: ...

    with pytest.raises(DefinitionError, match=r"Deaf\.hear: a decorator hides the behavior.*functools\.wraps"):
        type("Deaf", (Agent,), {"hear": hiding(mark(hear))})
