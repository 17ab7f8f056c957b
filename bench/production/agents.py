"""The sender and the receiver that use agentbus."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.type_pb2 import EnumValue as Note
from google.protobuf.type_pb2 import Field as OtherNote

from agentbus import Agent, Context, Node, cooperative, on, rpc
from agentbus.security import Identity
from agentbus.storage import CheckpointedAgent

from ..child import Channel
from .rounds import TEXT, Tally, send_rounds

BIDDERS = 8
KEYS = [f"{number:0{len(TEXT)}}" for number in range(1000)]


def bidder_names(name: str) -> list[str]:
    return [f"{name}-{number}" for number in range(BIDDERS)]


def _job_type(name: str) -> Any:
    """Two compared versions share the realm, and each must bid only for its own jobs."""
    return Note if name.endswith("-agentbus") else OtherNote


def _agents(kind: str, name: str, tally: Tally) -> dict[str, Agent]:
    class Echo(Agent):
        @rpc(Note, Note)
        async def answer(self, note: Note, ctx: Context) -> Note:
            tally.add()
            return Note(number=note.number + 1)

    class Listener(Agent):
        @on(Note, topic=name, mailbox=100_000)
        async def take(self, note: Note, ctx: Context) -> None:
            tally.add()

    class Worker(Agent):
        @on(Note, topic=name, durable=name)
        async def take(self, note: Note, ctx: Context) -> None:
            tally.add()

    class Total(CheckpointedAgent):
        singleton = True
        total = 0

        def snapshot(self) -> bytes:
            return b"%d" % self.total

        def restore(self, state: bytes) -> None:
            self.total = int(state)

        @on(Note, topic=name, durable=name)
        async def take(self, note: Note, ctx: Context) -> None:
            self.total += 1
            tally.add()

    class Bidder(Agent):
        @cooperative(_job_type(name), Note)
        async def work(self, note: Note, ctx: Context) -> Note:
            tally.add()
            return Note(number=note.number + 1)

        @work.cost
        def cost(self, note: Note) -> float:
            return 1.0

    if kind == "jobs":
        return {each: Bidder() for each in bidder_names(name)}
    if kind == "entities":
        return {name: _entity(name, tally)}
    return {name: {"requests": Echo, "live": Listener, "durable": Worker, "singleton": Total}[kind]()}


def _entity(name: str, tally: Tally) -> Agent:
    from agentbus.entities import Entity, EntityContext

    class Totals(Entity):
        state = Note

        @on(Note, topic=name, key="name")
        async def take(self, note: Note, ctx: EntityContext[Note]) -> None:
            ctx.state.number += 1
            tally.add()

    return Totals()


async def receive(channel: Channel, *, url: str, identity: str, kind: str, name: str) -> dict[str, Any]:
    tally = Tally()
    async with Node(url, identity=Identity.load(identity), agents=_agents(kind, name, tally)):
        await tally.report(channel)
    return {}


async def send(channel: Channel, *, url: str, identity: str, kind: str, name: str, width: int) -> dict[str, Any]:
    async with Node(url, identity=Identity.load(identity)) as node:

        def store(number: int) -> Awaitable[object]:
            return node.publish(Note(name=KEYS[number % len(KEYS)], number=number), topic=name, durable=True)

        job_type = _job_type(name)
        calls: dict[str, Callable[[int], Awaitable[object]]] = {
            "requests": lambda number: node.request(Note(name=TEXT, number=number), Note, to=name),
            "live": lambda number: node.publish(Note(name=TEXT, number=number), topic=name),
            "jobs": lambda number: node.delegate(job_type(name=TEXT, number=number), Note),
        }
        await send_rounds(channel, calls.get(kind, store), width)
    return {}
