"""The agents that every host runs. They record what they do."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator

from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import StringValue as Text

from agentbus import Agent, AgentBusError, Context, cooperative, every, on, on_start, rpc
from agentbus.faults import Fault
from agentbus.sharding import ShardWorker
from agentbus.storage import CheckpointedAgent

from .history import HOSTS, VICTIM, Recorder
from .promises import CHUNKS

_STEP_S = 0.2


class Desk(Agent):
    """Handles durable events, fault reports, and requests whose key is locked in the whole realm."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._released = asyncio.Event()

    def release(self) -> None:
        """End the handler that keeps the key ``long``."""
        self._released.set()
        self._released = asyncio.Event()

    @on(Text, durable="desks")
    async def event(self, event: Text, ctx: Context) -> None:
        self._recorder.note("handled", id=event.value)

    @on(Fault, topic="{node}")
    async def fault(self, fault: Fault, ctx: Context) -> None:
        if not fault.recovered:
            self._recorder.note("blame", node=fault.node, why=fault.kind)

    @rpc(Text, Text, key=lambda request: request.value.split()[0], key_scope="realm")
    async def locked(self, request: Text, ctx: Context) -> Text:
        """Handle ``KEY CALLER``. Host 1 keeps the key ``long`` for its own request, so that a fault finds it inside."""
        began_s, (key, caller) = time.monotonic(), request.value.split()
        stays = key == "long" and caller == self._recorder.host == VICTIM
        try:
            if stays:
                self._recorder.note("entered")
                await self._released.wait()
            else:
                await asyncio.sleep(_STEP_S)
        finally:
            self._recorder.note("inside", began_s=began_s, key=key)
        return request


class Writer(Agent):
    """Answers durable turns in several steps."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    @rpc(Text, Text, durable=True)
    async def write(self, order: Text, ctx: Context) -> AsyncIterator[Text]:
        for chunk in CHUNKS:
            await ctx.step(chunk, asyncio.sleep, _STEP_S)
            yield Text(value=chunk)
        self._recorder.note("finished", id=order.value)


class Courier(Agent):
    """Bids for jobs. Host 1 is the cheapest, so a fault hits the usual winner."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    @cooperative(Text, Text)
    async def deliver(self, job: Text, ctx: Context) -> Text:
        self._recorder.note("delivered", id=job.value)
        return job

    @deliver.cost
    def cost(self, job: Text) -> float:
        return 1.0 + HOSTS.index(self._recorder.host)


class Tally(ShardWorker):
    """Answers each input with ``SHARD POSITION INPUT``, where the position counts the inputs of that shard."""

    def begin(self, shard: int) -> list[int]:
        return [shard, 0]

    def step(self, state: list[int], batch: bytes) -> bytes:
        state[1] += 1
        return b"%d %d %b" % (state[0], state[1], batch)

    def snapshot(self, state: list[int]) -> bytes:
        return json.dumps(state).encode()

    def restore(self, data: bytes) -> list[int]:
        return json.loads(data)


class Counter(CheckpointedAgent):
    """Counts once a second. Like `Till`, it commits within its timer, so that it can record the outcome.

    Attributes:
        restored: The count with which the agent started.
    """

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._count = self.restored = 0

    def snapshot(self) -> bytes:
        return b"%d" % self._count

    def restore(self, state: bytes) -> None:
        self._count = int(state)

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.restored = self._count

    @every(1.0)
    async def count(self, ctx: Context) -> None:
        began_s = time.monotonic()
        self._count += 1
        try:
            await self.save_checkpoint(ctx)
        except AgentBusError as error:
            self._recorder.note("save", began_s=began_s, error=type(error).__name__, text=str(error))
            raise
        self._recorder.note("save", began_s=began_s, count=self._count)


class Till(CheckpointedAgent):
    """A singleton that lists the durable events, and commits a new number once a second."""

    singleton = True

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._events: list[str] = []
        self._number = self._restored = 0

    def snapshot(self) -> bytes:
        return json.dumps([self._number, self._events]).encode()

    def restore(self, state: bytes) -> None:
        self._number, self._events = json.loads(state)

    @on_start
    async def begin(self, ctx: Context) -> None:
        self._restored = self._number

    @on(Text, durable="till")
    async def book(self, event: Text, ctx: Context) -> None:
        self._events.append(event.value)
        self._recorder.note("booked", id=event.value, token=ctx.fencing_token)

    @every(_STEP_S)
    async def tick(self, ctx: Context) -> None:
        self._recorder.note("tick", token=ctx.fencing_token)

    @every(1.0)
    async def save(self, ctx: Context) -> None:
        self._number += 1
        began_s, token = time.monotonic(), ctx.fencing_token
        await self.save_checkpoint(ctx)
        self._recorder.note("till saved", began_s=began_s, token=token, number=self._number, restored=self._restored)

    @rpc(Empty, Text)
    async def events(self, _: Empty, ctx: Context) -> Text:
        return Text(value=" ".join(self._events))
