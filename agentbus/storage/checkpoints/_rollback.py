"""Puts a kept checkpoint back in place of an agent's current checkpoint, for ``agentbus checkpoint``.

A singleton then repeats the events between the two positions. Its restored position exempts these events from replay
protection (see `Repetition`). A retried dead letter is in the log twice, as the original event and as the operator's
copy, and only one of the two may be repeated.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from google.protobuf.message import DecodeError

from ...errors import CheckpointInvalid, SchemaMismatch, Unauthorized
from ...messaging._bus import Bus
from ...messaging._encoding._serialization import SEALED, ReturnedEvent
from ...runtime._singletons._stream_position import MAX_REFUSED, TIME_TOLERANCE_S, Progress, Repetition, StreamPosition
from ...transports._interface import StoredMessage
from .._key_value_bucket import Bucket
from ._checkpoint_store import Checkpoints
from ._kept_checkpoints import KeptCheckpoints, Saved

RETURNED = "--returned"


class Rollback(Checkpoints):
    """The checkpoints of one agent, of any version. Call `read_current` first.

    Args:
        log: The name of the stream of durable events.

    Attributes:
        current: The newest intact checkpoint, or None.
    """

    def __init__(self, bus: Bus, bucket: Bucket, agent: str, log: str) -> None:
        super().__init__(bucket, upgrade=lambda state, _: state, downgrade=lambda state, _: state)
        self._bus, self._agent, self._log = bus, agent, log
        self.kept = KeptCheckpoints(bucket, agent)
        self.current: Saved | None = None

    async def read_current(self) -> float:
        """Read `current`, and return the Unix time of the last save. A later save makes `put_back` fail."""
        with suppress(CheckpointInvalid):
            await self.load(self._agent)
        writer = self._writers[self._agent]
        self.current = writer.read[-1] if writer.read else None
        return writer.loaded_s

    async def obstacle(self, kept: Saved) -> str:
        """Return why the events since a kept checkpoint cannot be repeated, or an empty string if they can."""
        if self.current is None:
            return "the agent has no intact current checkpoint, which would record the events that it has handled"
        if self.current.head.progress is None:
            return "the agent is not a singleton, so the broker does not deliver its acknowledged events again"
        added = StreamPosition(next_event=max((each.next_event for each in _positions(kept).values()), default=0))
        for name, now in _positions(self.current).items():
            then = _positions(kept).get(name, added)
            if (then.after, then.open.keys()) == (now.after, now.open.keys()):
                continue
            if reason := await self._gap(then, now):
                return reason
        return ""

    async def _gap(self, then: StreamPosition, now: StreamPosition) -> str:
        transport, first = self._bus.transport, min(then.open, default=max(then.after + 1, then.next_event))
        if then.after <= now.after < first:
            return ""
        oldest = await transport.after(self._log, ">", first - 1)
        if oldest is None or oldest.sequence > first:
            return "the stream has dropped some of the events that were stored after the checkpoint's position"
        for position in (then, now):
            found = await transport.after(self._log, ">", max(0, position.after - 1))
            moved = (
                found and found.sequence == position.after and abs(found.time_s - position.time_s) > TIME_TOLERANCE_S
            )
            if position.time_s and (found is None or moved):
                return "the stream was restored or recreated after the checkpoint"
        for pattern in now.filters if self._bus.guard is not None else ():
            event = await transport.after(self._log, pattern, first - 1)  # The oldest signature is the first to fail.
            if event is not None and event.body.startswith(SEALED) and now.contains(event.sequence):
                try:
                    self._bus.reading.open(event.subject, event.body, "", "", True)
                except (SchemaMismatch, Unauthorized):
                    return "some of their signatures have expired, or rely on a key that the realm has withdrawn"
        if len(refused := now.repetition.refused) >= MAX_REFUSED and refused[0] > first:
            return f"more than {MAX_REFUSED:,} of these events were refused as replays, and some would be accepted now"
        return ""

    async def put_back(self, kept: Saved) -> str:
        """Make a kept checkpoint the current one. Return the label under which the replaced one is kept, if any.

        Raises:
            Conflict: The agent has saved since `read_current`.
            StorageFull: There is no room to keep the current checkpoint. Nothing was changed.
        """
        progress = await self._progress(kept)
        label = ""
        if self.current is not None:
            label = await self.kept.add(self.current, len(kept.state), self._bus.transport, self._log)
        self._writers[self._agent].progress = progress
        self._writers[self._agent].lineage = kept.head.lineage
        for _ in range(self._keep):  # An agent that cannot convert one slot would load the other slot.
            await self._save(self._agent, kept.state, kept.head.version)
        return label

    async def _progress(self, kept: Saved) -> Progress | None:
        before = _positions(kept)
        positions = dict(before)
        for name, now in _positions(self.current).items():
            then = before.get(name, StreamPosition())
            if RETURNED in name and now.after > then.after:
                then = await self._letters(then, now, before.get(name.replace(RETURNED, ""), StreamPosition()))
            until = max(now.after, now.repetition.until)
            positions[name] = replace(then, repetition=Repetition(until, now.repetition.refused))
        return Progress(0, positions) if positions or kept.head.progress else None

    async def _letters(self, then: StreamPosition, now: StreamPosition, events: StreamPosition) -> StreamPosition:
        """Return a position that repeats only the retried dead letters whose original event is not repeated."""
        repeated = dict(then.open)
        for pattern in now.filters or then.filters:
            sequence = then.after
            while (found := await self._bus.transport.after(self._log, pattern, sequence)) is not None:
                if (sequence := found.sequence) > now.after:
                    break
                original = self._original(found)
                if events.contains(original) and original not in repeated:
                    repeated[sequence] = 1
        return replace(now, open=repeated)

    def _original(self, letter: StoredMessage) -> int:
        """Return the sequence number of the delivery that became a dead letter, or 0 if it is unknown."""
        try:
            frame, _ = self._bus.reading.open(letter.subject, letter.body, "", "", True)
            return ReturnedEvent.FromString(frame.payloads[0]).sequence
        except (SchemaMismatch, Unauthorized, DecodeError):
            return 0


def _positions(saved: Saved | None) -> dict[str, StreamPosition]:
    return saved.head.progress.positions if saved and saved.head.progress else {}
