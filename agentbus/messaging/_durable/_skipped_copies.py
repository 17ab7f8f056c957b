"""Copies the events that nats-server skips after another place has started from an earlier copy of its store.

A log remembers the sequence number of the last event that it has copied from an outbox. An outbox from a disk snapshot
gives those numbers to new events, and the log never asks for them. The numbers show no gap, but the times do: an event
that was really copied was stored before the contact broke off.

1. A restart interrupts the copying for at least ten seconds. A node that finds a source silent writes a `Cutoff` into
   the metadata of the copying stream. The outbox is not trimmed while the cutoff exists.
2. When the source is active again, each event up to the cutoff's number that is newer than the cutoff's time is stored
   in this place's own outbox, under a subject that only this place copies. Usually there is no such event.
3. The cutoff is removed once the outbox has passed its number.

Several nodes can do this at once, because they store an event under the same id. The clocks of the two places may
differ, so the offset between them is measured beforehand.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import isfinite
from typing import TYPE_CHECKING, Any, NamedTuple

from ...errors import AgentBusError
from ...transports._domains import DomainTransport, StreamLayout
from ...transports._interface import StoredMessage, StreamLimits, StreamState, Transport
from .._sites._site_placement import Placement, outbox_name
from .._sites._site_streams import content_outbox_name
from ._durable_streams import content_spec, log_spec
from ._trimming._copies import cutoff_prefix, layout_of
from ._trimming._removal import last_before

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

CHECK_S = 3.0
RESTART_S, RESTART_CHECK_S = 120.0, 0.2
"""A source that fell silent this recently may be restarting, so it is checked more often."""
MEASURE_S = 600.0
TOLERANCE_S = 0.05
CONTACT_S = 1.0
"""A busy server measures a source's silence some time after it has read its clock."""
DRIFT = 1e-3
"""The most by which two clocks drift apart in a second."""
BATCH = 200
"""The number of events after which the progress is saved."""


class Cutoff(NamedTuple):
    """What a stream had copied from an outbox when their contact broke off.

    Attributes:
        copied: The sequence number of the last copied event.
        time_s: The latest time at which that event can have been copied, by this place's clock.
        offset_s: The most by which the outbox's clock was ahead then, if that was measured.
        forwarded, forwarded_s: The number and the storage time of the last skipped event that was stored here, or 0.
    """

    copied: int
    time_s: float
    offset_s: float | None
    forwarded: int = 0
    forwarded_s: float = 0.0


class _Pair(NamedTuple):
    """A stream of this place, the outbox that it copies, and the prefixes of subjects there and in the own outbox."""

    copy: str
    outbox: str
    shared: str
    own: str


class SkippedCopies:
    """Checks the sources of one place. It needs the permission to change streams.

    Args:
        reach: Returns a transport that may read the outboxes of another place.
    """

    def __init__(
        self, transport: Transport, realm: str, reach: Callable[[str], Transport], log: FilteringBoundLogger
    ) -> None:
        self._transport = transport
        self._reach = reach
        self._log = log
        limits = StreamLimits()
        content = f"{realm}.content."
        self._pairs = (
            _Pair(content_spec(realm, limits).name, content_outbox_name(realm), content, content),
            _Pair(log_spec(realm, limits).name, outbox_name(realm), f"{realm}.log.", f"{realm}.local."),
        )
        self._offsets: dict[str, tuple[float, float]] = {}  # by place, with the local time of the measurement
        self._changing = asyncio.Lock()

    async def note_silences(self, place: Placement) -> None:
        """Write a cutoff for each silent source. Call this every `CHECK_S`. Raises `AgentBusError`."""
        for pair in self._pairs:
            if (layout := await layout_of(self._transport, pair.copy)) is not None:
                for other in place.neighbors:
                    await self._note_silence(pair, other, layout)

    async def _note_silence(self, pair: _Pair, other: str, layout: StreamLayout) -> None:
        source = layout.sources.get(other)
        if source is None or source.active or not source.copied or _key(other, source.copied) in layout.metadata:
            return
        contact_s = layout.state.time_s - (source.silent_s if isfinite(source.silent_s) else 0.0) + CONTACT_S
        offset_s = self._offsets[other][0] if other in self._offsets else None
        cutoff = Cutoff(source.copied, min(contact_s, layout.state.last_s or contact_s), offset_s)
        await self._save(pair, other, None, cutoff)

    async def forward(self, place: Placement) -> float:
        """Store the skipped events of all places that answer, and return the pause before the next call.

        This can take long, and may overlap `note_silences`.
        """
        pause_s = CHECK_S
        for pair in self._pairs:
            if (layout := await layout_of(self._transport, pair.copy)) is not None:
                await asyncio.gather(*(self._forward_from(pair, other, layout) for other in place.neighbors))
                silent = (each for each in layout.sources.values() if each.copied and not each.active)
                if any(each.silent_s < RESTART_S for each in silent):
                    pause_s = RESTART_CHECK_S
        return pause_s

    async def _forward_from(self, pair: _Pair, other: str, layout: StreamLayout) -> None:
        source = layout.sources.get(other)
        texts = (text for key, text in layout.metadata.items() if key.startswith(cutoff_prefix(other)))
        cutoffs = sorted(Cutoff(*json.loads(text)) for text in texts)
        is_measured = other in self._offsets and abs(layout.state.time_s - self._offsets[other][1]) < MEASURE_S
        if source is None or not source.active or (is_measured and not cutoffs):
            return
        with suppress(AgentBusError):  # The next check continues.
            there = self._reach(other)
            if (outbox := await layout_of(there, pair.outbox)) is None:
                return
            self._offsets[other] = outbox.state.time_s - layout.state.time_s, layout.state.time_s
            for cutoff in cutoffs:
                await self._forward_all(pair, other, cutoff, outbox.state)

    async def _forward_all(self, pair: _Pair, other: str, cutoff: Cutoff, outbox: StreamState) -> None:
        there = self._reach(other)
        position = await self._start(pair, other, cutoff, outbox)
        end = min(cutoff.copied, outbox.last)
        while position < end:
            last: StoredMessage | None = None
            for _ in range(BATCH):
                message = await there.after(pair.outbox, f"{pair.shared}>", position)
                if message is None or message.sequence > end:
                    position = end
                    break
                await self._store(pair, other, message)
                last, position = message, message.sequence
            if last is not None:
                if not cutoff.forwarded:
                    self._log.warning(
                        "a place has started from an earlier copy of its store, so its new events are copied late",
                        place=other,
                        stream=pair.copy,
                    )
                advanced = cutoff._replace(forwarded=last.sequence, forwarded_s=last.time_s)
                await self._save(pair, other, cutoff, advanced)
                cutoff = advanced
        if outbox.last >= cutoff.copied:
            await self._save(pair, other, cutoff, None)

    async def _start(self, pair: _Pair, other: str, cutoff: Cutoff, outbox: StreamState) -> int:
        """Return the sequence number up to which no event of the outbox is missing here."""
        there = self._reach(other)
        if cutoff.forwarded:
            known = await there.after(pair.outbox, ">", cutoff.forwarded - 1)
            if known is not None and (known.sequence, known.time_s) == (cutoff.forwarded, cutoff.forwarded_s):
                return cutoff.forwarded
            return await last_before(there, pair.outbox, outbox, cutoff.forwarded_s)  # It has been rewound again.
        offset_s, measured_s = self._offsets[other]
        offset_s += DRIFT * abs(measured_s - cutoff.time_s)
        latest_s = cutoff.time_s + (offset_s if cutoff.offset_s is None else cutoff.offset_s) + TOLERANCE_S
        known = await there.after(pair.outbox, ">", cutoff.copied - 1)
        if known is not None and known.time_s < latest_s:
            return cutoff.copied
        return await last_before(there, pair.outbox, outbox, latest_s)

    async def _store(self, pair: _Pair, other: str, message: StoredMessage) -> None:
        await self._transport.store(
            pair.own + message.subject.removeprefix(pair.shared),
            message.body,
            message_id=f"skipped:{other}:{message.sequence}:{message.time_s!r}",
            headers=message.headers or {},
        )

    async def _save(self, pair: _Pair, other: str, old: Cutoff | None, new: Cutoff | None) -> None:
        """Replace a cutoff, unless another node has done that."""
        assert isinstance(self._transport, DomainTransport)
        async with self._changing:
            await self._transport.change_stream(pair.copy, partial(_replacing, other, old, new))


def _key(other: str, copied: int) -> str:
    """Return the key of a cutoff. A source can fall silent again before its last cutoff has been checked."""
    return f"{cutoff_prefix(other)}{copied}"


def _replacing(other: str, old: Cutoff | None, new: Cutoff | None, config: dict[str, Any]) -> dict[str, Any]:
    metadata: dict[str, str] = dict(config.get("metadata", {}))
    if old is not None and metadata.get(_key(other, old.copied)) != json.dumps(old):
        return config
    if old is not None:
        del metadata[_key(other, old.copied)]
    if new is not None:
        metadata.setdefault(_key(other, new.copied), json.dumps(new))
    return {**config, "metadata": metadata}
