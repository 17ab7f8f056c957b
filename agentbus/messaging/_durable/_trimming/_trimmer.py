"""Decides when the streams of one place are trimmed, and how far."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from math import inf
from typing import cast

from ...._support._subjects import ALL
from ....errors import StorageFailed
from ....transports._backup_notice import is_being_backed_up
from ....transports._interface import Inspecting, StreamLimits, StreamState, Transport
from ....transports._stream_specs import is_missing_stream
from ..._ports._room_gate import WARN_AT, ceiling
from ..._sites._site_placement import Placement, outbox_name
from ..._sites._site_streams import content_outbox_name
from .._durable_streams import content_spec, log_spec
from .._retention import CUT_OFF, USUAL, Holder, Marks, Reader, worth_a_warning
from ._copies import NewestCopies, copy_holds
from ._holds import Hold
from ._payloads import PayloadIndex
from ._removal import delete_all, find_oldest, for_each, last_before, remove_finished
from ._replicas import ReplicaCheck
from ._survey import LogSurvey, held_shares

AGE_SHARE, AGE_S = 0.02, 3600.0
"""Old events are removed whenever this share of the age limit has passed, and at least this often."""
SURVEY_S, SURVEY_STEP = 300.0, 1 / 32
"""The readers of a half-full stream are measured this often, and whenever the stream has grown this much."""
CROWDED_S, URGENT_S = 10.0, 0.5
"""The pause after a pass that could not make room, before and after publishers have to wait."""
KEPT = (1.0, 0.75, 0.5, 0.25, 0.125, 0.0)
"""The attempts to reach a target size. Each keeps this fraction of the events that should fit."""

LossReport = Callable[[Reader, int], None]


class Trimmer:
    """Trims the streams of one place, or of a realm without sites. Its methods raise `AgentBusError`.

    Args:
        marks: The marks of the log and of the content stream.
        outboxes: Whether to trim the outboxes of the place too.
        removed: See `LogSurvey`.
        drop: If it is given, unfinished events are removed too, and it receives their number for each reader.

    Attributes:
        holders: The readers that are worth a warning.
        largest: The reader that holds most of each stream.
        left: How full the last pass has left each stream.
    """

    def __init__(
        self,
        transport: Transport,
        realm: str,
        place: Placement | None,
        *,
        marks: Marks = USUAL,
        outboxes: bool = True,
        removed: Callable[[], Collection[str]] = tuple,
        drop: LossReport | None = None,
    ) -> None:
        self._transport = transport
        self._realm = realm
        self.place = place
        self._drop = drop
        self._log = log_spec(realm, StreamLimits()).name
        self._content = content_spec(realm, StreamLimits()).name
        self._marks = {self._log: marks, self._content: marks}
        if place is not None and outboxes:
            self._marks |= {outbox_name(realm): CUT_OFF, content_outbox_name(realm): CUT_OFF}
        self._survey = LogSurvey(transport, realm, removed)
        self._payloads = PayloadIndex(transport, realm, is_copy=place is not None)
        self._newest = {stream: NewestCopies(transport, stream) for stream in (self._log, self._content)}
        self._replicas = {stream: ReplicaCheck(transport, stream) for stream in self._marks}
        self.left: dict[str, float] = {}
        self._passed_s = -inf  # the loop time at the end of the last pass
        self._aged_s = -inf  # the broker's time at its start
        self.holders: list[Holder] = []
        self.largest: dict[str, Reader] = {}

    async def read_states(self) -> dict[str, StreamState]:
        """Return the states of the streams that exist."""
        states: dict[str, StreamState] = {}
        for stream in self._marks:
            try:
                states[stream] = await self._state(stream)
            except StorageFailed as error:
                if not is_missing_stream(error):
                    raise
        return states

    def is_due(self, states: Mapping[str, StreamState], wanted: Mapping[str, float]) -> bool:
        """Return whether `trim` has anything to do. `wanted` is the room for which publishers wait in each stream."""
        if self._log not in states:
            return False
        paused_s = asyncio.get_running_loop().time() - self._passed_s
        age_s = states[self._log].limits.max_age_s or inf
        for stream, state in states.items():
            used, left, start = state.fullest[1], self.left.get(stream, 0.0), self._marks[stream].start
            if stream in wanted or used >= start:
                is_urgent = stream in wanted or used >= max(USUAL.start, left + SURVEY_STEP) or used >= ceiling(0)
                if left < start or paused_s >= (URGENT_S if is_urgent else CROWDED_S):
                    return True
            if used >= WARN_AT and (paused_s >= SURVEY_S or used >= left + SURVEY_STEP):
                return True
            # The content stream can also have payloads without an event.
            is_old = state.messages and (stream == self._content or state.time_s - state.first_s >= age_s)
            if is_old and abs(state.time_s - self._aged_s) >= min(AGE_S, AGE_SHARE * age_s):
                return True
        return bool(self.holders) and paused_s >= CROWDED_S

    async def trim(self, states: Mapping[str, StreamState], wanted: Mapping[str, float]) -> None:
        """Remove the finished events that exceed a limit, and then `measure`."""
        self._aged_s = states[self._log].time_s
        self.left = {stream: state.fullest[1] for stream, state in states.items()}
        try:
            holds = await self._read_holds(states)
            log = states[self._log]
            postponed = await self._postponed(states, wanted)
            for stream, state in states.items():
                if stream in postponed:
                    continue
                marks = _with_room(self._marks[stream], wanted.get(stream, 0.0))
                dropping = _with_room(USUAL, wanted.get(stream, 0.0))
                if stream == self._content:
                    await self._trim_content(state, log, holds[self._log], marks, dropping)
                else:
                    await self._trim_events(stream, state, holds[stream], log.limits.max_age_s, marks, dropping)
            states = await self.read_states()
            self.left = {stream: state.fullest[1] for stream, state in states.items()}
            await self._measure(states, holds)
        finally:
            self._passed_s = asyncio.get_running_loop().time()

    async def measure(self) -> None:
        """Update `holders` and `largest`, and remove nothing."""
        states = await self.read_states()
        is_filling = self._log in states and any(state.fullest[1] >= WARN_AT for state in states.values())
        await self._measure(states, await self._read_holds(states) if is_filling else {})

    async def _postponed(self, states: Mapping[str, StreamState], wanted: Mapping[str, float]) -> set[str]:
        """Return the streams that a running backup needs whole. A backup never makes publishers fail."""
        saved = {self._log, self._content} & states.keys()
        is_urgent = any(wanted.get(each) or states[each].fullest[1] >= ceiling(0) - SURVEY_STEP for each in saved)
        return saved if not is_urgent and await is_being_backed_up(self._transport, self._log) else set()

    async def _state(self, stream: str) -> StreamState:
        return await cast("Inspecting", self._transport).stream_state(stream)

    async def _read_holds(self, states: Mapping[str, StreamState]) -> dict[str, list[Hold]]:
        realm, place = self._realm, self.place
        outbox = "" if place is None else outbox_name(realm)
        holds = {self._log: await self._survey.read(states[self._log], outbox)}
        if self._content in states:
            await self._payloads.update(states[self._log])
        pairs = (outbox, self._log, f"{realm}.log.>"), (content_outbox_name(realm), self._content, ALL)
        for stream, copy, shared in pairs:
            if place is not None and (state := states.get(stream)) is not None:
                found = await copy_holds(self._transport, place, stream, copy, shared, state) if state.messages else []
                found += self._survey.in_outbox if stream == outbox else []
                holds[stream] = await find_oldest(self._transport, stream, found, state.last)
        return holds

    # -- removing ------------------------------------------------------------------------------------------------------

    async def _trim_events(
        self, stream: str, state: StreamState, holds: Sequence[Hold], age_s: float, marks: Marks, dropping: Marks
    ) -> None:
        remove = partial(self._remove, stream, state, holds)
        old = await last_before(self._transport, stream, state, state.time_s - age_s) if age_s else 0
        if old >= state.first:
            await remove(old)
        cut = await self._shrink(stream, state.last, marks, remove)
        if self._drop is not None:
            drop = partial(self._drop_unfinished, stream, holds)
            await drop(old)
            await self._shrink(stream, state.last, dropping, drop)
        if stream == self._log:
            await self._survey.remove_used_pages(max(old, cut))

    async def _shrink(self, stream: str, end: int, marks: Marks, remove: Callable[[int], Awaitable[None]]) -> int:
        """Remove ever newer events up to `end` if the stream is above its mark. Return the last cut."""
        cut = 0
        state = await self._state(stream)
        if not state.messages or state.fullest[1] < marks.start:
            return cut
        fitting = state.messages * marks.target / state.fullest[1]
        for share in KEPT:
            if state.fullest[1] <= marks.target or cut >= end:
                break
            cut = min(end, state.last - int(share * fitting))
            await remove(cut)
            state = await self._state(stream)
        return cut

    async def _remove(self, stream: str, state: StreamState, holds: Sequence[Hold], cut: int) -> None:
        await self._replicas[stream].correct(holds, state, cut)
        if self.place is not None and stream == self._log and any(hold.oldest <= cut for hold in holds):
            holds = [*holds, *await self._newest[stream].holds(state)]
        await remove_finished(self._transport, stream, holds, cut)

    async def _drop_unfinished(self, stream: str, holds: Sequence[Hold], cut: int) -> None:
        """Remove the readers' events up to a cut. The finished events among them must have been removed."""
        assert self._drop is not None
        counts: dict[str, int] = {}  # by pattern, because several readers can lose the same events
        kept = [hold for hold in holds if hold.reader is None]
        everything = f"{self._realm}.log.>" if kept else ALL
        # A reader of all subjects comes last, because its purge would leave nothing to count for the others.
        for hold in sorted(holds, key=lambda each: (ALL in each.filters, each.oldest)):
            if hold.reader is not None and hold.oldest <= cut:
                patterns = {everything if each == ALL else each for each in hold.filters}
                for pattern in sorted(patterns - counts.keys()):
                    counts[pattern] = await self._transport.purge(stream, pattern, before=cut + 1)
                purged = sum(counts[pattern] for pattern in (counts if ALL in hold.filters else patterns))
                if lost := min(purged, cut + 1 - hold.oldest):
                    self._drop(hold.reader, lost)

    async def _trim_content(
        self, state: StreamState, log: StreamState, holds: Sequence[Hold], marks: Marks, dropping: Marks
    ) -> None:
        await self._remove_payloads(state, holds)
        state = await self._state(self._content)
        if not state.messages or state.fullest[1] < marks.start:
            return
        if self.place is not None:
            holds = [*holds, *await self._newest[self._log].holds(log)]
        excess = state.messages * (1 - marks.target / state.fullest[1])
        events = self._payloads.finished_events(holds, excess)
        if not events and self._drop is not None and state.fullest[1] >= dropping.start:
            events = self._payloads.finished_events([hold for hold in holds if hold.reader is None], excess)
            for reader, count in self._payloads.needed_among(events, holds).items():
                self._drop(reader, count)
        await delete_all(self._transport, self._log, events)
        await self._remove_payloads(state, holds)

    async def _remove_payloads(self, state: StreamState, holds: Sequence[Hold]) -> None:
        unused = await self._payloads.unused(state.time_s, holds)
        newest = await self._newest[self._content].holds(state) if unused and self.place is not None else []
        kept = {hold.oldest for hold in newest}

        async def remove(pattern: str) -> None:
            last = await self._transport.last(self._content, pattern) if kept else None
            before = last.sequence if last is not None and last.sequence in kept else state.last + 1
            await self._transport.purge(self._content, pattern, before=before)

        await for_each(remove, [payload.pattern for payload in unused])

    # -- measuring -----------------------------------------------------------------------------------------------------

    async def _measure(self, states: Mapping[str, StreamState], holds: Mapping[str, Sequence[Hold]]) -> None:
        holders: list[Holder] = []
        largest: dict[str, Reader] = {}
        for stream, state in states.items():
            limit, used = state.fullest
            if stream == self._content:
                shares = self._payloads.held_shares(holds.get(self._log, ()), state)
            else:
                own = holds.get(stream, ()) if used >= WARN_AT else ()
                shares = await held_shares(self._transport, stream, own, state)
            if shares:
                largest[stream] = max(shares, key=shares.__getitem__)
            describe = partial(Holder, realm=self._realm, stream=stream, limit=limit)
            holders += [describe(reader=reader, used=shares[reader]) for reader in worth_a_warning(shares, used)]
        self.holders, self.largest = holders, largest


def _with_room(marks: Marks, wanted: float) -> Marks:
    """Lower the marks until a waiting event of the size `wanted` fits."""
    return Marks(*(min(mark, max(0.0, ceiling(0) - wanted)) for mark in marks))
