"""What is passed to the verbs by mistake is named in the error, with what to write instead."""

from __future__ import annotations

import re
from collections.abc import Callable
from math import inf
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, rpc
from agentbus.errors import ConfigurationError, DefinitionError, SubjectError
from tests.virtual_loop import run_virtually

WORD = StringValue(value="x")


class Shop(Agent):
    @rpc(StringValue, StringValue)
    async def tell(self, word: StringValue, ctx: Context) -> StringValue:
        return word


ASK: dict[str, Callable[[Any, Any], Any]] = {
    "request": lambda node, to: node.request(WORD, StringValue, to=to),
    "request by method": lambda node, to: node.request(Shop.tell, WORD, to=to),
    "send": lambda node, to: node.send(WORD, to=to),
}


@pytest.mark.parametrize("verb", ASK)
@pytest.mark.parametrize(
    ("to", "text"),
    [
        (Shop, 'not the class Shop: write to="shop"'),
        (Shop(), 'not an instance of Shop: write to="shop"'),
        (3, "to=3 is not the name of an agent"),
        (["shop"], "to=['shop'] is not the name of an agent"),
        (b"shop", "to=b'shop' is not the name of an agent"),
        ("my shop", "agent 'my shop' is not allowed"),
    ],
)
async def test_a_recipient_is_named_in_text(verb: str, to: object, text: str) -> None:
    async with Node("memory://", agents=[Shop()]) as node:
        with pytest.raises(SubjectError, match=re.escape(text)):
            await ASK[verb](node, to)


@pytest.mark.parametrize("options", [{}, {"durable": True}, {"spread": True}])
@pytest.mark.parametrize(
    ("topic", "text"),
    [
        (3, "topic 3 is not a string. Instead, write '3'"),
        (["a"], "topic ['a'] is not a string"),
        (b"a", "topic b'a' is not a string"),
    ],
)
async def test_a_topic_is_a_text(options: dict[str, Any], topic: Any, text: str) -> None:
    async with Node("memory://") as node:
        with pytest.raises(SubjectError, match=re.escape(text)):
            await node.publish(WORD, topic=topic, **options)


@pytest.mark.parametrize("options", [{}, {"durable": True}, {"spread": True}])
@pytest.mark.parametrize("topic", [None, [], ()])
async def test_anything_empty_stands_for_no_topic(options: dict[str, Any], topic: Any) -> None:
    async with Node("memory://") as node:
        stored = await node.publish(WORD, topic=topic, **options)
        assert (stored is not None) == ("durable" in options)


async def test_the_message_is_named_where_the_topic_is_right() -> None:
    message: Any = "x"
    async with Node("memory://") as node:
        with pytest.raises(DefinitionError, match="'x' is not a protobuf message"):
            await node.publish(message, topic="a")


@pytest.mark.parametrize(
    ("speak", "text"),
    [
        (lambda node: node.request(WORD, StringValue, timeout_s="5"), "timeout_s='5'"),
        (lambda node: node.gather(WORD, StringValue, timeout_s="5"), "timeout_s='5'"),
        (lambda node: node.gather(WORD, StringValue, at_least="1"), "at_least='1'"),
        (lambda node: node.gather(WORD, StringValue, at_most="1"), "at_most='1'"),
        (lambda node: node.delegate(WORD, StringValue, deadline_s="5"), "deadline_s='5'"),
        (lambda node: node.delegate(WORD, StringValue, deadline_s=inf), "deadline_s=inf"),
        (lambda node: node.delegate(WORD, StringValue, bid_window_s="5"), "bid_window_s='5'"),
        (lambda node: node.publish(WORD, plain=True, subject=3), "subject 3 is not a string. Instead, write '3'"),
    ],
)
async def test_a_text_in_place_of_a_number_is_named(speak: Callable[[Any], Any], text: str) -> None:
    async with Node("memory://") as node:
        with pytest.raises(ConfigurationError, match=re.escape(text)):
            await speak(node)


def test_any_number_of_answers_may_be_awaited() -> None:
    async def ask() -> None:
        most: Any = inf
        async with Node("memory://", agents=[Shop()]) as node:
            replies = await node.gather(WORD, StringValue, at_most=most, timeout_s=0.01)
            assert [reply.sender for reply in replies] == ["shop"]

    run_virtually(ask())
