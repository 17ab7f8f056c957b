"""An event that nobody has to wait for is sent when `publish` is called, and what it returns works like a coroutine."""

from __future__ import annotations

import asyncio
import inspect
from unittest import mock

import pytest
from google.protobuf.descriptor_pb2 import UninterpretedOption
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, on
from agentbus.errors import Closed, DefinitionError, SchemaMismatch, SubjectError
from harness.waiting import until

COUNT = 2000
NamePart = UninterpretedOption.NamePart  # has required fields


class Ear(Agent):
    def __init__(self) -> None:
        self.heard: list[int] = []

    @on(Int64Value)
    async def hear(self, number: Int64Value, ctx: Context) -> None:
        self.heard.append(number.value)


async def test_events_of_many_calls_at_once_keep_their_order(url: str) -> None:
    ear = Ear()
    async with Node(url, agents=[ear]) as node:
        assert (
            await asyncio.gather(*(node.publish(Int64Value(value=number)) for number in range(COUNT))) == [None] * COUNT
        )
        await until(lambda: len(ear.heard) == COUNT)
    assert ear.heard == list(range(COUNT))


async def test_what_publish_returns_can_be_a_task_or_have_a_timeout(url: str) -> None:
    ear = Ear()
    async with Node(url, agents=[ear]) as node:
        for number in (0, 2):  # the first of a turn of the event loop, and a later one
            await asyncio.create_task(node.publish(Int64Value(value=number)))
            await asyncio.wait_for(node.publish(Int64Value(value=number + 1)), 5)
        await until(lambda: ear.heard == [0, 1, 2, 3])


async def test_several_that_are_awaited_as_they_complete_count_one_by_one() -> None:
    async with Node("memory://") as node:
        ended = [await each for each in asyncio.as_completed([node.publish(Int64Value()) for _ in range(5)])]
        assert ended == [None] * 5


@pytest.mark.parametrize("sent_before", [0, 2])
async def test_a_mistake_is_raised_where_publish_is_awaited(sent_before: int) -> None:
    async with Node("memory://") as node:
        for _ in range(sent_before):
            await node.publish(Int64Value())
        wrong = node.publish(Int64Value(), topic="no topic")
        with pytest.raises(SubjectError):
            await wrong
    stopped = node.publish(Int64Value())
    with pytest.raises(Closed):
        await stopped


async def test_an_event_is_sent_as_it_is_when_publish_is_called(url: str) -> None:
    ear, number = Ear(), Int64Value()
    async with Node(url, agents=[ear]) as node:
        for value in range(3):
            number.value = value
            await node.publish(number)
        await until(lambda: ear.heard == [0, 1, 2])


async def test_publish_is_a_coroutine_function_to_those_who_ask() -> None:
    for publish in (Node.publish, Context.publish, Node("memory://").publish):
        assert inspect.iscoroutinefunction(publish)


def test_a_mock_of_a_context_takes_publish_for_a_coroutine_function() -> None:
    assert isinstance(mock.create_autospec(Context, instance=True).publish, mock.AsyncMock)


async def test_a_live_event_is_sent_without_await() -> None:
    ear = Ear()
    async with Node("memory://", agents=[ear]) as node:
        node.publish(Int64Value(value=7)).close()
        await until(lambda: ear.heard == [7])


@pytest.mark.parametrize("options", [{}, {"durable": True}])
@pytest.mark.parametrize(
    ("message", "topic", "error"),
    [
        (NamePart(), "", SchemaMismatch),
        (NamePart, "", DefinitionError),
        ("text", "", DefinitionError),
        (None, "", DefinitionError),
        (Int64Value(), ["kitchen"], SubjectError),
        (Int64Value(), 5, SubjectError),
        (Int64Value(), b"kitchen", SubjectError),
    ],
)
async def test_a_wrong_argument_gets_a_clear_error_during_a_burst(message, topic, error, options) -> None:
    async with Node("memory://") as node:
        for _ in range(3):
            await node.publish(NamePart(name_part="a", is_extension=False), **options)
        publishing = node.publish(message, topic=topic, **options)
        with pytest.raises(error):
            await publishing


@pytest.mark.parametrize("options", [{}, {"durable": True}, {"spread": True}])
async def test_publish_on_a_node_that_has_not_started_fails_where_it_is_awaited(options) -> None:
    publishing = Node("memory://").publish(Int64Value(), **options)
    with pytest.raises(Closed):
        await publishing


async def test_a_class_instead_of_a_message_gets_a_clear_error_when_it_is_sent_alone() -> None:
    async with Node("memory://") as node:
        for sending in (node.send(Int64Value, to="anybody"), node.publish(Int64Value, spread=True)):
            with pytest.raises(DefinitionError, match="is not a protobuf message"):
                await sending
