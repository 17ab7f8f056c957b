"""Reads the timeline of a turn. It needs no running host, and writes nothing.

The journal has the runs, the steps and the sleeps. The request and the signals are in the log. A turn that is listed as
failed keeps its request and its steps in that listing, which outlasts both. A retry is a turn of its own, so its
timeline starts with the turns that it has continued.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from heapq import merge
from math import inf

from google.protobuf.message import DecodeError

from ..agents._handler_context import bus_of
from ..agents._request_and_gather import Speaker
from ..messaging._bus import Bus
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..storage._blobs import read_blob
from ..storage._key_value_bucket import Bucket
from ..storage._pending_write import Version
from ..storage._store_access import stream_of
from ..storage._timelines._messages import Pools, log_name, open_event, parse_message, position_at
from ..storage._timelines._model import Timeline, TimelineEntry
from ..storage.turns._model import missing
from ._addresses import TurnAddress, turn_digest, turn_topic
from ._caller_checks import ask_to_read
from ._codec import FailedTurnData, TurnAsked, decode
from ._failed_turns import read_data, read_failed
from ._handle import locate
from ._journal_store import JournalStore
from ._journal_values import CONCURRENT_READS, number_of
from ._journal_writer import key_of
from ._machine import INHERITED, Entry, StepFinished, TurnClaimed
from ._replay_state import ReplayState
from ._signal_sending import list_signals
from ._summaries import TurnSummary, read_receipt, summarize, summarize_failed, summarize_submitted
from ._timeline_entries import JournalTimeline

SKEW_S = 5.0
"""Seconds by which the clocks of the servers that lead the log and the journals may differ."""
SEARCHED_REQUESTS = 2000
"""The most requests that one pass reads. A turn's event is stored just after the first value of its journal."""
EARLIER_TURNS = 100
"""The most retries whose failed turns are shown."""
NO_REQUEST = "The request is not shown, because it was not found in the log."
NO_JOURNAL = "The journal was removed, so only the steps are shown, with the time of the end."


@dataclass(frozen=True, slots=True)
class _StoredTurn:
    """What is left of one turn. Each journal entry comes with its storage time.

    Attributes:
        has_lost_event: Whether the log has dropped a submitted request, so that `requested_s` is when a host read it.
    """

    asked: TurnAsked | None
    requested_s: float
    entries: Sequence[tuple[Entry, float]]
    has_lost_event: bool = False


async def read_turn_timeline(speaker: Speaker, address: TurnAddress, request_type: str, *, results: bool) -> Timeline:
    """See `TurnHandle.timeline`. Call this in the node's event loop."""
    bus = bus_of(speaker)
    located = await locate(speaker, address, request_type)
    bucket = await bus.shared(JournalStore).bucket()
    agent, turn = address.agent, located.turn.id
    if not located.has_journal:
        assert located.event is not None
        summary = summarize_submitted(address, located.event)
    elif (failed := await read_failed(bucket, agent, turn)) is not None:
        summary = summarize_failed(failed)
    else:
        newest = await stream_of(bucket).newest(f"{key_of(agent, turn)}.*")
        summary = newest and await summarize(bucket, key_of(agent, turn), number_of(newest.entry), turn)
        if summary is None:
            raise missing(address.id)
    timeline = await TimelineReader(bus, bucket, agent, results=results).read(summary, request_type)
    await ask_to_read(speaker, bucket, located.turn)
    return timeline


class TimelineReader:
    """Reads the timelines of one agent's turns.

    Args:
        pools: The types that the agent has described, if this process may lack them.
        results: Whether the steps show their results, which can contain secrets.
    """

    def __init__(self, bus: Bus, bucket: Bucket, agent: str, pools: Pools = (), *, results: bool = False) -> None:
        self._bus = bus
        self._bucket = bucket
        self._agent = agent
        self._pools = pools
        self._results = results

    async def read(self, turn: TurnSummary, request_type: str, *, earlier_turns: bool = True) -> Timeline:
        """Return the timeline of a turn.

        Args:
            request_type: A full name, or empty if the type is unknown.
            earlier_turns: Whether a retry starts with the failed turns, instead of the steps that it has inherited.
        """
        listed = None if turn.failed is None else await read_data(self._bucket, turn.failed)
        stored = await self._stored(turn.id, turn.method, None if listed is None else listed.asked)
        if stored is None and turn.address is not None:
            stored = await self._find_submitted(turn.id, turn.address.topic) or _StoredTurn(None, turn.changed_s, ())
        if stored is not None:
            asked = stored.asked
            chain = await self._with_earlier_turns(stored, turn.method) if earlier_turns else [stored]
            request_entry, *later = self._entries(chain, turn.method)
            signals = await self._signals(stored, turn.address)
            entries = [request_entry, *merge(signals, later, key=lambda each: each.time_s)]
        else:
            asked = None if listed is None else listed.asked
            entries = self._listed_entries(turn, listed)
        request = None if asked is None else await self._request_of(asked)
        if asked is not None:
            request_type = request_type or asked.submission.type
        return Timeline(
            agent=turn.agent,
            id=turn.id,
            method=turn.method,
            status=turn.state,
            activity=turn.activity,
            error=turn.error,
            input=None if request is None else parse_message(request_type, request, self._pools),
            entries=tuple(entries),
            gaps=(NO_REQUEST,) * (request is None) + (NO_JOURNAL,) * (stored is None),
        )

    async def _with_earlier_turns(self, stored: _StoredTurn, method: str) -> list[_StoredTurn]:
        chain = [stored]
        while len(chain) <= EARLIER_TURNS and (asked := chain[0].asked) is not None and asked.receipt.reopens:
            if (earlier := await self._stored(asked.receipt.reopens, method)) is None:
                break
            chain.insert(0, earlier)
        return chain

    def _entries(self, chain: Sequence[_StoredTurn], method: str) -> list[TimelineEntry]:
        entries: list[TimelineEntry] = []
        for each in chain:
            sender = "" if each.asked is None else each.asked.sender
            status = "accepted" if each.has_lost_event else "stored"
            if each.asked is not None and each.asked.receipt.reopens:
                status = "retried"
            entries += [TimelineEntry(time_s=each.requested_s, kind="request", name=method, status=status, node=sender)]
            entries += self._converted(each.entries, shows_inherited=each is chain[0])
        return entries

    async def _signals(self, stored: _StoredTurn, address: TurnAddress | None) -> list[TimelineEntry]:
        journal = ReplayState()
        for entry, _ in stored.entries:
            journal.read(entry)
        return [
            TimelineEntry(
                time_s=each.stored_s,
                kind="signal",
                name=each.type,
                status="received" if each.is_received else "unread",
                node=each.sender,
            )
            for each in await list_signals(self._bus, journal, address)
        ]

    def _listed_entries(self, turn: TurnSummary, listed: FailedTurnData | None) -> list[TimelineEntry]:
        stored = () if listed is None else decode(listed.asked.inherited + listed.errors, f"turn {turn.id}")
        steps = [each for each in stored if isinstance(each, StepFinished) and each.step != INHERITED]
        entries = self._converted([(each, turn.changed_s) for each in steps], shows_inherited=True)
        return [*entries, TimelineEntry(time_s=turn.changed_s, kind="end", status=turn.state, error=turn.error)]

    def _converted(self, entries: Sequence[tuple[Entry, float]], *, shows_inherited: bool) -> list[TimelineEntry]:
        timeline = JournalTimeline(self._pools, results=self._results, shows_inherited=shows_inherited)
        for entry, time_s in entries:
            timeline.read(entry, time_s)
        return timeline.entries

    async def _stored(self, turn: str, method: str, asked: TurnAsked | None = None) -> _StoredTurn | None:
        """Return None if the turn has no journal. `asked` is the turn's event, if the caller has it."""
        values = await self._values(key_of(self._agent, turn))
        if not values:
            return None
        entries = [(each, value.time_s) for value in values for each in decode(value.entry.value, f"turn {turn}")]
        requested_s = min(each.time_s for each in values)
        claimed_s = next((time_s for each, time_s in entries if isinstance(each, TurnClaimed)), inf)
        receipt = await read_receipt(self._bucket, self._agent, turn)
        if receipt.is_submitted:  # Its journal is created only when a host has room for it.
            topic = turn_topic(self._agent, receipt.behavior, turn_digest(receipt.request_id, receipt.owner))
            if (submitted := await self._find_submitted(turn, topic)) is not None:
                return _StoredTurn(asked or submitted.asked, submitted.requested_s, entries)
        if asked is None:
            asked = await self._find_event(turn, method, requested_s, claimed_s)
        return _StoredTurn(asked, requested_s, entries, has_lost_event=receipt.is_submitted)

    async def _values(self, key: str) -> list[Version]:
        stream = stream_of(self._bucket)
        newest = await stream.newest(f"{key}.*")
        if newest is None or newest.entry.deleted:
            return []
        values: list[Version] = []
        # The newest write can be a change of the first value, so the values are read until one is missing.
        while True:
            numbers = range(len(values), max(number_of(newest.entry) + 2, len(values) + 1))[:CONCURRENT_READS]
            for value in await asyncio.gather(*(stream.latest(f"{key}.{each}", confirmed=False) for each in numbers)):
                if value is None or value.entry.deleted:
                    return values
                values.append(value)

    async def _find_event(self, turn: str, method: str, requested_s: float, claimed_s: float) -> TurnAsked | None:
        """Search the log from the creation of the journal to its first claim."""
        [subject] = self._bus.subjects.durables(full_name(TurnAsked), f"{self._agent}.{method or '*'}")
        for from_s, until_s in (requested_s, claimed_s + SKEW_S), (requested_s - SKEW_S, requested_s):
            position = await position_at(self._bus, subject, from_s)
            async for inbound, asked, _ in self._events(subject, position, until_s):
                if asked.id == turn and inbound.frame.source == self._agent:  # Any member can publish on this subject.
                    return asked
        return None

    async def _find_submitted(self, turn: str, topic: str) -> _StoredTurn | None:
        subject = self._bus.subjects.durable(full_name(TurnAsked), topic)
        async for inbound, asked, stored_s in self._events(subject, 0, inf):
            if str(inbound.frame.message_id(0)) == turn:  # The agent ignores all other fields too.
                trusted = TurnAsked(request=asked.request, submission=asked.submission, sender=inbound.frame.source)
                return _StoredTurn(trusted, stored_s, ())
        return None

    async def _events(
        self, subject: str, position: int, until_s: float
    ) -> AsyncIterator[tuple[Inbound, TurnAsked, float]]:
        """Yield the valid events after a position in the log, each with its storage time."""
        for _ in range(SEARCHED_REQUESTS):
            stored = await self._bus.transport.after(log_name(self._bus), subject, position)
            if stored is None or stored.time_s > until_s:
                return
            position = stored.sequence
            if (inbound := await open_event(self._bus, stored, full_name(TurnAsked))) is not None:
                with suppress(DecodeError):
                    yield inbound, TurnAsked.FromString(inbound.frame.payloads[0]), stored.time_s

    async def _request_of(self, asked: TurnAsked) -> bytes | None:
        if asked.request_blob and not asked.request:
            return await read_blob(self._bucket, asked.request_prefix, asked.request_blob)
        return asked.request
