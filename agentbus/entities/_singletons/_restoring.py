"""Keeps the last state of another `checkpoint_version`, and restores a kept state for ``agentbus checkpoint``.

A kept state includes its log position and its replay windows, so the agent replays the later events after a restore.
The receipts are not reset, because an event ignores its own receipt. A retried dead letter is in the log twice, as the
original event and as the operator's copy. Only the copy is replayed.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from google.protobuf.message import DecodeError

from ...agents._agent_and_node_views import AgentView
from ...errors import CheckpointInvalid, SchemaMismatch, StorageFailed, StorageFull, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._burial import RETURNED
from ...messaging._durable._log_witness import LogWitness
from ...messaging._durable._rewinds import LogHistory
from ...messaging._encoding._serialization import SEALED, ReturnedEvent
from ...storage import Bucket, Checkpoints, Delete, Put
from ...storage._store_access import stream_of
from ...storage.checkpoints._codec import encode_position
from ...storage.checkpoints._kept_checkpoints import KeptCheckpoints, Saved
from ...storage.checkpoints._positions import StreamPosition, position_of
from ...transports._interface import StoredMessage
from .._codec import EntityPartition, FormerProgress
from .._events import KEY_HEADER
from .._former_handlers import letter_consumers
from .._model import KeyEntry
from .._releases._cutovers import settled_position
from .._type_entries import is_event, patterns_of
from ._former_positions import first_position
from ._stored_state import AgentRecords, StoredState, letters_name, with_position


async def keep_state(host: AgentView, bucket: Bucket, new_bytes: int) -> None:
    """Keep the committed state before a state of size `new_bytes` replaces it. Raises if storage is unavailable."""
    state = StoredState(stream_of(bucket), host.name)
    kept = KeptCheckpoints(bucket, host.name)
    try:
        if (saved := await state.committed()) is None:
            return
        label = await kept.add(saved._replace(pages=await state.pages(bucket)), new_bytes)
    except (StorageFull, Unauthorized, CheckpointInvalid) as error:
        host.log.warning(
            "the last checkpoint of the previous version is not kept, so this change of version cannot be undone",
            error=str(error),
            remedy="before the next upgrade, enlarge the bucket with `agentbus cluster --max-bytes`, or delete "
            "kept checkpoints with `agentbus checkpoint rm`",
        )
        return
    host.log.info("the last checkpoint of the previous version is kept", version=saved.head.version, checkpoint=label)
    with suppress(StorageFailed, Unauthorized):  # The next upgrade tries again.
        if deleted := await kept.delete_oldest():
            host.log.info("the oldest kept checkpoints were deleted", checkpoints=deleted)


class _Slots(Checkpoints):
    """The checkpoints of an agent that has not imported them yet."""

    async def put_back(self, agent: str, kept: Saved) -> None:
        writer = self._writers[agent] = self._new_writer(await self._heads(agent, confirmed=True))
        writer.progress = kept.head.progress
        writer.lineage = kept.head.lineage
        for _ in range(self._keep):  # The import would fall back to the other slot after damage.
            await self.save(agent, kept.state)


class Rollback:
    """The checkpoints of one agent, of any version. Call `read_current` first.

    Args:
        log: The name of the stream of durable events.

    Attributes:
        current: The agent's state, or None if it is absent or damaged.
    """

    _records: AgentRecords

    def __init__(self, bus: Bus, bucket: Bucket, agent: str, log: str) -> None:
        self._bus = bus
        self._transport = bus.transport
        self._bucket = bucket
        self._agent = agent
        self._log = log
        self._state = StoredState(stream_of(bucket), agent)
        self.kept = KeptCheckpoints(bucket, agent)
        self.current: Saved | None = None

    async def read_current(self) -> float:
        """Read `current`, and return the Unix time of the last commit. A later commit makes `put_back` fail."""
        self._records = records = await self._state.records()
        with suppress(CheckpointInvalid):
            self.current = await (self._state.committed if records.has_run else self._state.from_slots)(records)
        return records.written_s

    async def obstacle(self, kept: Saved) -> str:
        """Return why the events since a kept checkpoint cannot be repeated, or an empty string if they can."""
        if not self._records.has_run:
            return "the agent has not run with this version of agentbus yet, so some of them may be missed or repeated"
        entries = filter(is_event, self._records.types.types)
        patterns = [pattern for each in entries for pattern in patterns_of(each, self._bus.subjects)]
        if not patterns:
            return ""
        if kept.head.progress is None:
            return "the agent was not a singleton, so an earlier agentbus saved the checkpoint without a position"
        positions = [_position(EntityPartition.FromString(kept.head.partition))]
        if not kept.head.partition:
            positions = [each for name, each in kept.head.progress.positions.items() if "--returned" not in name]
        for each in positions:
            if await LogHistory(self._transport, self._log).has_lost(LogWitness(each.after, each.time_s)):
                return "the stream was restored or recreated after the checkpoint"
        first = min((min(each.open, default=max(each.after + 1, each.next_event)) for each in positions), default=1)
        return await self._gap(patterns, first) if first <= self._records.partition.position else ""

    async def _gap(self, patterns: list[str], first: int) -> str:
        oldest = await self._transport.after(self._log, ">", first - 1)
        if oldest is None or oldest.sequence > first:
            return "the stream has dropped some of the events that were stored after the checkpoint's position"
        for pattern in patterns if self._bus.guard is not None else ():
            event = await self._transport.after(self._log, pattern, first - 1)  # The oldest signature fails first.
            if event is not None and event.body.startswith(SEALED):
                try:
                    self._bus.reading.open(event.subject, event.body, "", "", True)
                except SchemaMismatch, Unauthorized:
                    return "some of their signatures have expired, or rely on a key that the realm has withdrawn"
        return ""

    async def put_back(self, kept: Saved) -> str:
        """Make a kept checkpoint the current one. Return the label under which the replaced one is kept, if any.

        Raises:
            Conflict: The agent has committed since `read_current`.
            StorageFull: There is no room to keep the current checkpoint. Nothing was changed.
        """
        pages = await self._state.pages(self._bucket)
        label = await self.kept.add(self.current._replace(pages=pages), len(kept.state)) if self.current else ""
        if not self._records.has_run:
            await _Slots(self._bucket, version=kept.head.version).put_back(self._agent, kept)
            return label
        record = self._records.partition
        types = self._records.types
        changes: list[Put | Delete] = []
        if kept.head.progress is not None:
            former = FormerProgress.FromString(types.former)
            with_position(record, await self._rewind(former, kept))
            await self._skip_originals(former, settled_position([record]))
            types.former = former.SerializeToString()
            changes += [Delete(self._state.page_key(name)) for name in pages.keys() - kept.pages.keys()]
            changes += [Put(self._state.page_key(name), page) for name, page in kept.pages.items()]
        record.holder = ""
        await self._state.replace(self._records, KeyEntry(kept.state, (), kept.head.version), record, types, changes)
        return label

    async def _rewind(self, former: FormerProgress, kept: Saved) -> EntityPartition:
        """Give the former handlers their positions in a kept checkpoint, and return a record with its position."""
        assert kept.head.progress is not None
        refused = {sequence for each in former.handlers for sequence in (*each.events.refused, *each.letters.refused)}
        positions: list[StreamPosition] = []
        for handler in former.handlers:
            for name, stored in (handler.name, handler.events), (letters_name(handler.name), handler.letters):
                position = _saved_position(kept.head.progress.positions, name, tuple(stored.filters))
                positions.append(position)
                stored.CopyFrom(encode_position(replace(position, time_s=position.time_s or former.end_s)))
        if kept.head.partition:
            return EntityPartition.FromString(kept.head.partition)
        for sequence in refused:  # The replay windows of an earlier version are not in the checkpoint.
            await self._skip(former, sequence, ())
        record = await first_position(self._transport, self._log, positions, reports_gaps=False)
        record.position = min(record.position, former.end or record.position)
        former.start = min(former.start, record.position)
        return record

    async def _skip_originals(self, former: FormerProgress, after: int) -> None:
        """Skip each event after the position `after` if its dead letter has been retried."""
        consumers = {each.name.partition("#")[0] for each in former.handlers}
        for pattern in self._bus.subjects.durables(RETURNED, "*"):
            sequence = after
            while (found := await self._transport.after(self._log, pattern, sequence)) is not None:
                sequence = found.sequence
                consumer = found.subject.rpartition(".")[2]
                is_own = consumer in consumers or consumer.startswith(f"{self._agent}--")
                if is_own and (letter := self._open_letter(found)).sequence > after:
                    await self._skip(
                        former, letter.sequence, letter_consumers(letter.headers, found.subject, KEY_HEADER)
                    )

    def _open_letter(self, letter: StoredMessage) -> ReturnedEvent:
        try:
            frame, _ = self._bus.reading.open(letter.subject, letter.body, "", "", True)
            return ReturnedEvent.FromString(frame.payloads[0])
        except SchemaMismatch, Unauthorized, DecodeError:
            return ReturnedEvent()

    async def _skip(self, former: FormerProgress, sequence: int, consumers: Sequence[str]) -> None:
        event = await self._transport.after(self._log, ">", sequence - 1)
        if event is not None and event.sequence == sequence:
            skipped = FormerProgress.Skipped(sequence=sequence, time_s=event.time_s, consumers=consumers)
            if skipped not in former.skipped:
                former.skipped.append(skipped)


def _position(record: EntityPartition) -> StreamPosition:
    return StreamPosition(record.position, record.position_s, {each.first: 1 for each in record.open if each.first})


def _saved_position(saved: dict[str, StreamPosition], name: str, filters: tuple[str, ...]) -> StreamPosition:
    """Find a handler's position, even under another durable name. A handler added after the checkpoint has none."""
    renamed = [each for each in saved.values() if each.filters == filters]
    position = position_of(saved, name, filters) or (renamed[0] if len(renamed) == 1 else StreamPosition())
    return replace(position, filters=filters)
