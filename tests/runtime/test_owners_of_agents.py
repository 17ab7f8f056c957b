"""Whoever holds an agent sees what it is now, however often it was restarted, and nothing keeps what it was before."""

from __future__ import annotations

import gc
from dataclasses import dataclass

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, Supervision, on
from harness.waiting import until

RESTARTS = 20


class Baggage:
    """What an instance makes of its own."""


class Inbox(Agent):
    supervision = Supervision(max_restarts=100, backoff_s=0.0)

    def __init__(self) -> None:
        self.heard: list[str] = []
        self.baggage = Baggage()
        self.tell = self.heard_so_far  # a method that the constructor hands on

    def heard_so_far(self) -> list[str]:
        return self.heard

    @on(StringValue)
    async def hear(self, word: StringValue, ctx: Context) -> None:
        if word.value == "odd":
            raise ValueError("odd")
        self.heard.append(word.value)


@pytest.mark.extended
async def test_the_owner_sees_what_its_agent_hears_after_restarts(url: str) -> None:
    inbox = Inbox()
    async with Node(url, agents={"inbox": inbox}) as node:
        for count in range(1, RESTARTS + 1):
            await node.publish(StringValue(value="odd"))
            await until(lambda count=count: node.agent_statistics("inbox").restarts == count)
        await until(lambda: node.agent_statistics("inbox").state == "running")
        await node.publish(StringValue(value="even"))
        await until(lambda: inbox.heard == ["even"])
        assert inbox.tell() == ["even"]
        gc.collect()
        assert sum(isinstance(each, Baggage) for each in gc.get_objects()) == 1


@dataclass(frozen=True)
class Frozen(Agent):
    name: str
    supervision = Supervision()

    @on(StringValue)
    async def hear(self, word: StringValue, ctx: Context) -> None:
        raise ValueError(self.name)


class Slotted(Agent):
    __slots__ = ("count", "late")
    supervision = Supervision()

    def __init__(self) -> None:
        self.count = 0

    @on(StringValue)
    async def hear(self, word: StringValue, ctx: Context) -> None:
        self.count, self.late = self.count + 1, True
        raise ValueError("counted")


@pytest.mark.parametrize("agent", [Frozen("x"), Slotted()], ids=["frozen", "slotted"])
async def test_unusual_classes_are_renewed_too(url: str, agent: Agent) -> None:
    async with Node(url, agents={"a": agent}) as node:
        await node.publish(StringValue())
        await until(lambda: node.agent_statistics("a").restarts == 1)
        await until(lambda: node.agent_statistics("a").state == "running")
        assert getattr(agent, "count", 0) == 0
        assert not hasattr(agent, "late")
