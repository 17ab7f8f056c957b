"""The agents that put the example under load. They run in their own pods, and report by printing."""

from __future__ import annotations

import itertools

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, AgentBusError, Context, Message, every, on, rpc
from agentbus.entities import Entity, EntityContext


class Entry(Message, package="workload"):
    journal: str
    number: int


class Read(Message, package="workload"):
    journal: str


class Journal(Message, package="workload"):
    numbers: list[int]


class Journals(Entity):
    """Records every number that arrives, so that a loss or a repetition is visible."""

    state = Journal

    @on(Entry, key="journal")
    async def on_event(self, entry: Entry, ctx: EntityContext[Journal]) -> None:
        ctx.state.numbers.append(entry.number)

    @rpc(Entry, Entry, key="journal")
    async def on_request(self, entry: Entry, ctx: EntityContext[Journal]) -> Entry:
        ctx.state.numbers.append(entry.number)
        return entry

    @rpc(Read, Journal, key="journal")
    async def read(self, request: Read, ctx: EntityContext[Journal]) -> Journal:
        return ctx.state


class Caller(Agent):
    """Calls the example's agent and the entity, and never retries."""

    def __init__(self) -> None:
        super().__init__()
        self._numbers = itertools.count()

    @every(0.05)
    async def greet(self, ctx: Context) -> None:
        try:
            await ctx.request(StringValue(value="Ada"), StringValue, to="greeter")
            print("greeted", flush=True)
        except AgentBusError as error:
            print(f"failed {error!r}", flush=True)

    @every(0.5)
    async def store(self, ctx: Context) -> None:
        number = next(self._numbers)
        try:
            await ctx.publish(Entry(journal="events", number=number), durable=True)
            await ctx.request(Entry(journal="requests", number=number), Entry, to="journals", timeout_s=30.0)
            print(f"stored {number}", flush=True)
        except AgentBusError as error:
            print(f"failed {error!r}", flush=True)
