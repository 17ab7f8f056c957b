"""Decides where a new entity starts in the log.

By default it starts at the oldest event. If it replaces another reader, that would repeat the reader's work, so the
class must choose. The choice is recorded as cutovers, before which the methods receive nothing.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple, cast

from google.protobuf.message import DecodeError

from ..._support._subjects import type_token
from ...agents._agent_and_node_views import AgentView
from ...agents._handler_context import Context
from ...errors import CheckpointInvalid, DeadlineExceeded, NoResponders, SchemaMismatch, Unauthorized
from ...messaging._durable._reader_records import ReaderRecord, ReaderRecords
from ...messaging._durable._realm_event_history import HistoryWriter
from ...messaging._encoding._serialization import full_name
from ...runtime._singletons._stream_position import StreamPosition
from ...storage._declarations import Refusal
from ...storage._pending_write import REFUSALS
from ...storage.checkpoints._codec import Head, read_head
from ...storage.checkpoints._succession import history_of
from ...storage.leases._leader_election import BUCKET
from ...transports._current_reads import read_current
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition, NoConsumer, NoStream
from .._codec import EntityCutover, EntityPartition, EntityTypes
from .._model import TYPES_KEY, bucket_name
from .._store import EntityStore
from ._declaration import EntityRelease
from ._entries import is_event, patterns_of, type_of

_CHOICES = (
    'Write `start_from = "new"` to skip all stored events, or `start_from = "oldest"` to handle all of them again.'
)


class _EarlierPosition(NamedTuple):
    """A reader has finished all events up to `settled`, and all but `unfinished` of those up to `reached`."""

    settled: int
    reached: int
    unfinished: int
    running: bool


class EarlierReaders:
    """Finds the readers that one entity may replace."""

    def __init__(self, host: AgentView, store: EntityStore, release: EntityRelease) -> None:
        self._host = host
        self._store = store
        self._release = release
        self._subjects = host.port.bus.subjects
        self._records = host.port.bus.shared(ReaderRecords)
        self._types = sorted({type_of(each.entry) for each in release.methods})
        self._state_prefix = blake2b(full_name(release.state).encode(), digest_size=8).hexdigest() + "-"

    def announce(self) -> None:
        """Reveal the state's type to a renamed successor, whose identity cannot read this entity's bucket."""
        if self._types:
            self._records.note("state", self._state_prefix + self._host.name, ReaderRecord())

    async def first_cutovers(self) -> list[EntityCutover] | Refusal:
        """Return the cutovers with which a new entity starts."""
        choice = self._release.start_from
        if choice == "oldest" or not self._types:
            return []
        patterns = [pattern for kind in self._types for pattern in self._subjects.durables(kind)]
        log, newest = await read_current(self._store.transport, self._store.streams.log, patterns)
        if not any(newest):
            return []
        if choice == "new":
            return [EntityCutover(sequence=log.last, time_s=log.time_s, letters_handled=True)]
        if choice:
            return await self._continue(choice, log.time_s)
        return await self._replaced_agent() or await self._renamed_entity() or []

    # -- ordinary agents and singletons ----------------------------------------------------------------------------

    async def _replaced_agent(self) -> Refusal | None:
        head = await self._checkpoint()
        readers = history_of(head)[-1].readers if head else ()
        for name in dict.fromkeys([*(each.durable for each in readers if each.durable), self._host.name]):
            if refusal := await self._replaced_name(name):
                return refusal
        return None

    async def _replaced_name(self, name: str) -> Refusal | None:
        behaviors = self._host.behaviors.on
        own = {full_name(each.type) for each in behaviors if not each.key and each.durable in (name, "{agent}")}
        for kind, position in (await self._positions(name)).items():
            if position.reached and kind not in own:
                return Refusal(
                    f"the durable name {name!r} has already handled events of {kind}",
                    f'To continue from its position, stop its agents, and write `start_from = "{name}"` in the class. '
                    + _CHOICES,
                )
        return None

    async def _continue(self, durable: str, time_s: float) -> list[EntityCutover] | Refusal:
        positions = await self._positions(durable) if re.fullmatch(r"[\w-]+", durable, re.ASCII) else {}
        if not positions:
            cause = f"start_from names {durable!r}, but no durable name of the entity's events matches it"
            return Refusal(cause, f"`agentbus durable ls` lists the names. {_CHOICES}")
        for kind, position in positions.items():
            if position.running:
                return Refusal(f"an agent still reads {kind} as {durable!r}", "Stop all copies of that agent first.")
            if await self._has_gaps(kind, position):
                return Refusal(
                    f"the durable name {durable!r} has left events of {kind} unfinished, but has handled later ones",
                    "Run its agent until `agentbus durable ls` shows no waiting events, and then stop it.",
                )
        starts = {kind: position.settled for kind, position in positions.items()}
        latest = max(starts.values())  # A type that the agent did not read starts like a new method.
        letters = max((each.settled for each in (await self._positions(durable, "--returned")).values()), default=0)
        return [
            EntityCutover(
                sequence=end,
                time_s=time_s,
                methods=[each for each in self._release.methods if starts.get(type_of(each.entry), latest) < end],
                letters_handled=end <= letters,
            )
            for end in sorted({*starts.values(), letters})
        ]

    async def _has_gaps(self, kind: str, position: _EarlierPosition) -> bool:
        events: set[int] = set()
        entries = [each.entry for each in self._release.methods if type_of(each.entry) == kind]
        for pattern in {pattern for entry in entries for pattern in patterns_of(entry, self._subjects)}:
            after = position.settled
            while after < position.reached and len(events) <= position.unfinished:
                event = await self._store.transport.after(self._store.streams.log, pattern, after)
                if event is None or event.sequence > position.reached:
                    break
                after = event.sequence
                events.add(after)
        return len(events) > position.unfinished

    async def _positions(self, durable: str, suffix: str = "") -> dict[str, _EarlierPosition]:
        """Return the position of a durable name for each type that has one."""
        head = await self._checkpoint()
        saved: Mapping[str, StreamPosition] = head.progress.positions if head and head.progress else {}
        found: dict[str, _EarlierPosition] = {}
        for kind in self._types:
            consumer = f"{durable}--{type_token(kind)}{suffix}"
            if (own := saved.get(consumer)) is not None:
                settled = min(own.open, default=own.after + 1) - 1
                found[kind] = _EarlierPosition(settled, own.after, len(own.open), await self._runs(self._host.name))
                continue
            with suppress(NoConsumer, Unauthorized):
                at = await cast("Inspecting", self._store.transport).consumer_position(
                    self._store.streams.log, consumer
                )
                at = at if isinstance(at, DetailedPosition) else DetailedPosition(*at)
                running = at.pulls > 0 or (at.unsettled + at.waiting > 0 and await self._runs(self._host.name))
                settled = at.settled_up_to if at.unsettled else at.reached
                found[kind] = _EarlierPosition(settled, at.reached, at.unsettled, running)
        return found

    async def _checkpoint(self) -> Head | None:
        """Return the head of the newest checkpoint of an agent that had the entity's name."""
        heads: list[Head] = []
        for slot in range(2):
            with suppress(CheckpointInvalid):
                heads.append(read_head(await self._value(BUCKET, f"{self._host.name}.{slot}"), ""))
        return max(heads, key=lambda each: each.number, default=None)

    # -- other entities --------------------------------------------------------------------------------------------

    async def _renamed_entity(self) -> Refusal | None:
        neighbors = {self._host.name, *self._host.port.bus.shared(HistoryWriter).agents}
        for name, patterns, position in [each async for each in self._entities_with_same_state()]:
            shared = [each for kind in self._types for each in self._subjects.durables(kind) if each in patterns]
            oldest = [await self._store.transport.after(self._store.streams.log, each, 0) for each in shared]
            has_read = any(each.sequence <= position for each in oldest if each)
            if has_read and name not in neighbors and not await self._runs(name):
                return Refusal(
                    f"the stopped entity {name!r} has the same type of state, and has already handled its events",
                    f'If you have renamed the class, keep its states with its old name: `agents={{"{name}": ...}}`. '
                    f"Otherwise, the new entity starts with empty states. {_CHOICES}",
                )
        return None

    async def _entities_with_same_state(self) -> AsyncIterator[tuple[str, list[str], int]]:
        """Yield the name, the subjects and the position of each such entity."""
        if self._records.enabled:
            with suppress(*REFUSALS, Unauthorized):
                for each in await self._records.names("state"):
                    if (name := each.removeprefix(self._state_prefix)) != each:
                        filters, settled = await self._records.read("entity", name)
                        yield name, list(filters), max(settled.values(), default=0)
            return
        for name in await self._store.entities_in_log():
            with suppress(DecodeError):
                record = EntityTypes.FromString(await self._value(bucket_name(name), TYPES_KEY))
                if record.state == full_name(self._release.state):
                    kinds = map(type_of, filter(is_event, record.types))
                    newest = EntityPartition.FromString(await self._value(bucket_name(name), "partition.*"))
                    yield name, [each for kind in kinds for each in self._subjects.durables(kind)], newest.position

    async def _value(self, bucket: str, key: str) -> bytes:
        """Return a value from a bucket that may be missing or forbidden."""
        name = f"{self._subjects.realm}_{bucket}"
        try:
            stored = await self._store.transport.last(f"KV_{name}", f"$KV.{name}.{key}")
        except (*REFUSALS, NoStream, Unauthorized):
            return b""
        return stored.body if stored else b""

    async def _runs(self, agent: str) -> bool:
        try:
            with suppress(DeadlineExceeded, SchemaMismatch):  # The agent is frozen, or is of an older version.
                await Context(self._host).describe(agent, timeout_s=2.0)
        except (NoResponders, Unauthorized):
            return False
        return True
