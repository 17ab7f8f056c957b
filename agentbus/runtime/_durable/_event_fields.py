"""Stores the declarations of an agent's durable handlers, with which the next release compares its own.

The records are in ``{realm}.seen.{node}.reader.{kind}.{name}``, where the newest record of any node counts:

* ``fields.{consumer}`` has the fields of a handler's event, or of a durable method's request.
* ``reply.{consumer}`` has the fields of a durable method's reply.
* ``handlers.{agent}`` has the durable names of an agent, and the fields of the messages that its steps have returned.

A release writes them only after its whole node has started, so a refused release leaves no trace. Any member can write
a record that prevents a start. This gives it no new power, because it can also acknowledge the handler's events.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from functools import partial
from math import inf
from typing import Any, NamedTuple

from google.protobuf import descriptor_pool
from google.protobuf.message import DecodeError, Message

from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ..._support._subjects import type_token
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF, OnSpec, RpcSpec
from ...errors import AgentBusError, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._reader_records import RENEW_S
from ...messaging._encoding._serialization import full_name
from ...transports._interface import StoredMessage
from ...transports._unguessable_ids import unguessable_id
from ._codec import AgentHandlers, EventFields
from ._field_history import can_change, with_declaration
from ._worker_check import is_durable_worker

START_S = 1.0
"""How long a start waits for the records, which are then stored in the background."""
ATTEMPT_S = 5.0
RETRY_S = 60.0
MAX_FORMER_HANDLERS = 64


class DurableHandler(NamedTuple):
    """A handler with a consumer. If it runs turns, `method` is their durable method."""

    spec: OnSpec
    durable: str
    consumer: str
    method: RpcSpec | None

    @property
    def kind(self) -> type[Message]:
        """The class of the application's events or requests."""
        return (self.method or self.spec).type


def durable_handlers(host: AgentView) -> list[DurableHandler]:
    """Return an agent's handlers of turns, and of the application's events."""
    methods = {TURNS_OF + each.name: each for each in host.behaviors.rpc}
    handlers: list[DurableHandler] = []
    for spec in host.behaviors.on:
        worker, method = host.worker_of(spec), methods.get(spec.name)
        if is_durable_worker(worker) and (method or not full_name(spec.type).startswith("agentbus.wire.")):
            consumer = consumer_name(worker.durable, full_name(spec.type))
            handlers.append(DurableHandler(spec, worker.durable, consumer, method))
    return handlers


def consumer_name(durable: str, type_name: str) -> str:
    return f"{durable}--{type_token(type_name)}"


def known_descriptor(type_name: str) -> Any:
    """Return the descriptor with which a replay reads a stored result, or None if it is not imported."""
    with suppress(KeyError):
        return descriptor_pool.Default().FindMessageTypeByName(type_name)
    return None


async def read_record[T: Message](bus: Bus, streams: DurableStreams, name: str, kind: type[T]) -> T | None:
    """Return the record with a name such as ``fields.CONSUMER``, or None if it is missing or malformed."""
    return _parsed(await _newest(bus, streams, name), kind)


async def recorded_agents(bus: Bus, streams: DurableStreams) -> list[str]:
    """Return the names of the agents that have a record of their handlers."""
    subjects = await bus.transport.subjects(streams.seen, f"{bus.subjects.realm}.seen.*.reader.handlers.*")
    return sorted({subject.rpartition(".")[2] for subject in subjects})


async def _newest(bus: Bus, streams: DurableStreams, name: str) -> StoredMessage | None:
    await streams.ensure_seen()
    return await bus.transport.last(streams.seen, f"{bus.subjects.realm}.seen.*.reader.{name}")


def _parsed[T: Message](stored: StoredMessage | None, kind: type[T]) -> T | None:
    with suppress(DecodeError):
        return None if stored is None else kind.FromString(stored.body)
    return None


class HandlerRecords:
    """The state that the checks and the recorders of one node share. Get it with `Bus.shared`.

    Attributes:
        node_started: Is set when all agents of the node have started.
        due_s: The loop time of each agent's next write. It outlasts a recorder, so that a restart writes nothing.
        results: The descriptors of the messages that each agent's steps have returned in this process.
        recorders: The running recorders, by the agent's name.
        start_after: The start of each consumer that does not exist yet. The check of the release sets it.
        entity_positions: The position of the entity that each consumer replaces. That check sets it too.
        first_consumers: The consumers of the agents with which the node starts, which have no records at first.
    """

    def __init__(self, _: Bus) -> None:
        self.node_started = asyncio.Event()
        self.due_s: dict[str, float] = {}
        self.results: dict[str, dict[str, Any]] = {}
        self.recorders: dict[str, HandlerRecorder] = {}
        self.start_after: dict[str, int] = {}
        self.entity_positions: dict[str, int] = {}
        self.first_consumers: set[str] = set()

    async def store(self) -> None:
        """Let the recorders write, because the node has started."""
        self.node_started.set()
        await asyncio.gather(*(each.wait_for_attempt() for each in self.recorders.values()))

    def note_result(self, agent: str, descriptor: Any) -> None:
        """Record the type of a step's result soon, if it is new."""
        known = self.results.setdefault(agent, {})
        if descriptor.full_name not in known:
            known[descriptor.full_name] = descriptor
            self.due_s.pop(agent, None)
            if recorder := self.recorders.get(agent):
                recorder.changed.set()


class HandlerRecorder:
    """Writes the records of one agent while its consumers run, and keeps them from expiring."""

    def __init__(self, host: AgentView, streams: DurableStreams, handlers: list[DurableHandler]) -> None:
        self._agent = host.name
        self._bus = host.port.bus
        self._streams = streams
        self._handlers = handlers
        self._shared = self._bus.shared(HandlerRecords)
        self._attempted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self.changed = asyncio.Event()

    async def begin(self) -> None:
        """Start the work. The caller must call `stop`, even if this call is cancelled."""
        self._shared.recorders[self._agent] = self
        self._task = spawn(self._run(), f"{self._agent}: record the handlers", context=Context())
        if self._shared.node_started.is_set():
            await self.wait_for_attempt()

    async def wait_for_attempt(self) -> None:
        if self._agent not in self._shared.due_s:
            await wait_for_event(self._attempted, START_S)

    def stop(self) -> None:
        """See `Consumption.stop`."""
        cancel(self._task)
        self._attempted.set()
        if self._shared.recorders.get(self._agent) is self:
            del self._shared.recorders[self._agent]

    async def _run(self) -> None:
        await self._shared.node_started.wait()
        now, due_s = self._bus.loop.time, self._shared.due_s
        while (pause_s := due_s.get(self._agent, now()) - now()) < inf:
            if pause_s > 0:
                await wait_for_event(self.changed, pause_s)
            self.changed.clear()
            pause_s = await self._attempt()
            if not self.changed.is_set():
                due_s[self._agent] = now() + pause_s
            self._attempted.set()

    async def _attempt(self) -> float:
        """Write all records, and return the pause before the next write."""
        try:
            async with asyncio.timeout(ATTEMPT_S):
                outcomes = await asyncio.gather(*(each() for each in self._writes()), return_exceptions=True)
            if error := next(filter(None, outcomes), None):
                raise error
        except Unauthorized:  # Only the role `agent` may write records.
            return inf
        except AgentBusError, TimeoutError:
            return RETRY_S
        return RENEW_S

    def _writes(self) -> Iterator[Callable[[], Any]]:
        now_s = self._bus.clock_us() / 1e6
        yield partial(self._change, f"handlers.{self._agent}", AgentHandlers, partial(self._with_handlers, now_s=now_s))
        for handler in self._handlers:
            kinds = {"fields": handler.kind} | ({"reply": handler.method.reply} if handler.method else {})
            for name, kind in kinds.items():
                if can_change(kind.DESCRIPTOR):
                    change = partial(with_declaration, descriptor=kind.DESCRIPTOR, now_s=now_s)
                    yield partial(self._change, f"{name}.{handler.consumer}", EventFields, change)

    def _with_handlers(self, previous: AgentHandlers | None, now_s: float) -> AgentHandlers:
        previous = previous or AgentHandlers()
        current = sorted({each.consumer for each in self._handlers if each.method is None})
        former = [each for each in (*previous.consumers, *previous.former_consumers) if each not in current]
        record = AgentHandlers(
            consumers=current, former_consumers=former[:MAX_FORMER_HANDLERS], results=previous.results
        )
        record.choices.update({each.consumer: each.spec.start_from for each in self._handlers if each.spec.start_from})
        for names, known in (
            (record.former_consumers, previous.entity_positions),
            (current, self._shared.entity_positions),
        ):
            record.entity_positions.update({name: known[name] for name in names if name in known})
        results = {name: known_descriptor(name) for name in previous.results} | self._shared.results.get(
            self._agent, {}
        )
        for name, descriptor in results.items():
            if descriptor is not None:
                record.results[name].CopyFrom(with_declaration(previous.results.get(name), descriptor, now_s))
        return record

    async def _change[T: Message](self, name: str, kind: type[T], change: Callable[[T | None], T]) -> None:
        bus = self._bus
        stored = await _newest(bus, self._streams, name)
        body = change(_parsed(stored, kind)).SerializeToString(deterministic=True)
        if stored is None or stored.body != body or bus.clock_us() / 1e6 - stored.time_s >= RENEW_S:
            subject = f"{bus.subjects.realm}.seen.{bus.node}.reader.{name}"
            message_id = unguessable_id(f"{subject}:{bus.epoch:x}:{bus.clock_us()}:{stored and stored.sequence}")
            await bus.transport.store(subject, body, message_id=message_id)
