"""Keep a summary of each stored turn in memory, so that no request has to read all journals.

The first read covers the whole bucket of the journals, and each later read covers only the new writes. A deletion
leaves a marker for a short time, and a purge leaves none. After a pause, the index therefore compares its keys with the
bucket's keys. An operator purges the records of failed turns, so those keys are compared each time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from math import inf

from google.protobuf.message import DecodeError

from .._support._subjects import check_name
from .._turns._codec import TurnReceipt, TurnRecord, decode
from .._turns._failed_turns import RECORDS, parse_failed, read_failed
from .._turns._journal_store import BUCKET
from .._turns._journal_values import FORGOTTEN_S
from .._turns._journal_writer import key_of
from .._turns._summaries import (
    Progress,
    TurnSummary,
    claimed_method,
    is_turn,
    progress_in,
    summarize_failed,
    summarize_journal,
)
from ..entities._follower import last_sequence, read_range
from ..errors import CheckpointInvalid
from ..messaging._sites._site_placement import site_of
from ..runtime._node import Node
from ..storage._key_value_bucket import Bucket, attach_bucket
from ..storage._store_access import stream_of
from ..storage._store_interface import Entry
from ..transports._current_reads import read_current
from ..transports._stream_specs import NoStream
from ..transports.nats._jetstream import STREAM_MISSING, ApiError
from ._turns import TurnFinder

JOURNALS = "*.turns.*.*"
WAITS = "*.parked.*"
RECEIPTS = "*.receipts.>"
FAILURES = f"*.{RECORDS}.*"


@dataclass(slots=True)
class _Journal:
    """The parts of a journal that a summary needs.

    Attributes:
        head: Value 0, once it has been read.
        last: The number of the last value.
        summary: The result so far. Each change of the journal, its wait or its receipt resets it.
    """

    head: TurnRecord | None = None
    last: int = -1
    claimed: str | None = None
    progress: Progress = field(default_factory=Progress)
    changed_s: float = 0.0
    summary: TurnSummary | None = None


class TurnIndex:
    """The turns of the realm.

    Attributes:
        failed: The turns that are listed as failed, by the key of their journal.
        is_complete: Whether the index has caught up with the bucket since the start or the last pause.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._time = asyncio.get_running_loop().time
        self._journals: dict[str, _Journal] = {}
        self._parked: set[str] = set()  # the keys of journals
        self._receipts: dict[str, TurnReceipt] = {}
        self.failed: dict[str, TurnSummary] = {}
        self.is_complete = False
        self._position = 0  # the sequence number of the last write that was read
        self._read_s = -inf  # when the last successful read began

    async def bucket(self) -> Bucket:
        node = self._node
        return await attach_bucket(node.transport, node.subjects.realm, BUCKET, site_of(node.transport))

    def turns(self) -> Iterator[TurnSummary]:
        """Yield all turns, in no particular order."""
        yield from self.failed.values()
        for key, journal in self._journals.items():
            if key not in self.failed and (summary := journal.summary or self._summarize(key, journal)):
                yield summary

    async def find(self, name: str, agent: str = "") -> list[TurnSummary]:
        """Like `TurnFinder.find`. The index only supplies candidates, and each result is read from the bucket."""
        bucket = await self.bucket()
        finder = _IndexedFinder(self._node, bucket, check_name(agent, "agent") if agent else "*", self)
        found: list[TurnSummary] = []
        for each in await finder.find(name):
            if each.state != "failed":
                found.append(each)
            elif record := await read_failed(bucket, each.agent, each.id):
                found.append(summarize_failed(record))
            elif each.failed is None or (each.id == name and key_of(each.agent, name) in self._journals):
                found.append(replace(each, failed=None))
        return found

    def with_request_id(self, request_id: bytes) -> Iterator[tuple[str, str]]:
        """Yield the agent and the turn of each receipt with this id."""
        for key, receipt in self._receipts.items():
            if receipt.request_id == request_id:
                yield key.partition(".")[0], receipt.turn

    def _summarize(self, key: str, journal: _Journal) -> TurnSummary | None:
        if (head := journal.head) is None:
            return None
        receipt = self._receipts.get(head.receipt_key) or TurnReceipt()
        if is_turn(head, journal.last, receipt):
            journal.summary = summarize_journal(
                key.partition(".")[0],
                head.id,
                receipt,
                journal.claimed,
                journal.progress,
                changed_s=journal.changed_s,
                is_parked=key in self._parked,
            )
        return journal.summary

    # -- reading the bucket --------------------------------------------------------------------------------------------

    async def read(self) -> None:
        """Read the new writes. Calls must not overlap. Raises the errors of the storage."""
        began_s = self._time()
        has_paused = began_s - self._read_s > FORGOTTEN_S / 2
        self.is_complete &= not has_paused
        try:
            await self._read_changes(await self.bucket(), has_paused=has_paused)
        except (NoStream, ApiError) as error:
            if isinstance(error, ApiError) and error.number != STREAM_MISSING:
                raise
            self._clear()
        self._read_s = began_s
        self.is_complete = True

    async def _read_changes(self, bucket: Bucket, *, has_paused: bool) -> None:
        stream = stream_of(bucket)
        filters = [stream.pattern(each) for each in (JOURNALS, WAITS, RECEIPTS, FAILURES)]
        state, newest = await read_current(stream.transport, stream.name, filters)
        if state.last < self._position:  # The bucket was lost, or restored from a backup.
            self._clear()
        if self.failed:
            listed = {_journal_key(key) for key in await _keys(bucket, FAILURES)}
            self.failed = {key: each for key, each in self.failed.items() if key in listed}
        if has_paused and self._position:
            await self._forget_deleted(bucket)
        writes = read_range(stream.transport, stream.name, filters, self._position, last_sequence(newest))
        async with aclosing(writes):
            async for message in writes:
                with suppress(DecodeError, CheckpointInvalid):  # One damaged turn must not hide the others.
                    self._apply(stream.entry(message), message.time_s)
                self._position = message.sequence

    async def _forget_deleted(self, bucket: Bucket) -> None:
        stored = {key.removesuffix(".0") for key in await _keys(bucket, "*.turns.*.0")}
        self._journals = {key: each for key, each in self._journals.items() if key in stored}
        for key in self._parked - {_journal_key(key) for key in await _keys(bucket, WAITS)}:
            self._parked.remove(key)
            self._changed(key)
        stored = set(await _keys(bucket, RECEIPTS))
        self._receipts = {key: each for key, each in self._receipts.items() if key in stored}

    def _clear(self) -> None:
        self._journals.clear()
        self._parked.clear()
        self._receipts.clear()
        self.failed.clear()
        self._position = 0

    def _apply(self, entry: Entry, time_s: float) -> None:
        agent, kind, _ = entry.key.split(".", 2)
        if kind == "turns":
            self._apply_value(entry, time_s)
        elif kind == "parked":
            key = _journal_key(entry.key)
            (self._parked.discard if entry.deleted else self._parked.add)(key)
            self._changed(key)
        elif kind == RECORDS:
            self.failed.pop(_journal_key(entry.key), None)
            if (record := parse_failed(entry)) is not None:
                self.failed[_journal_key(entry.key)] = summarize_failed(record)
        elif entry.deleted:
            self._receipts.pop(entry.key, None)
        else:
            self._receipts[entry.key] = receipt = TurnReceipt.FromString(entry.value)
            self._changed(key_of(agent, receipt.turn))

    def _apply_value(self, entry: Entry, time_s: float) -> None:
        key, _, text = entry.key.rpartition(".")
        if entry.deleted:
            self._journals.pop(key, None)
        if entry.deleted or not text.isdecimal():
            return
        number, entries = int(text), decode(entry.value, key)
        journal = self._journals.get(key) or self._journals.setdefault(key, _Journal())
        journal.summary = None
        if number == 0:
            journal.head = TurnRecord.FromString(entry.value)
        elif number == 1:
            journal.claimed = claimed_method(entries)
        if number >= journal.last:
            journal.last = number
            journal.progress = progress_in(entries)
            journal.changed_s = time_s

    def _changed(self, key: str) -> None:
        if (journal := self._journals.get(key)) is not None:
            journal.summary = None


class _IndexedFinder(TurnFinder):
    """Takes from the index what a command finds by reading all failed turns and all receipts."""

    def __init__(self, node: Node, bucket: Bucket, agent: str, index: TurnIndex) -> None:
        super().__init__(node, bucket, agent)
        self._index = index

    async def failed(self) -> list[TurnSummary]:
        return [each for each in self._index.failed.values() if self._agent in ("*", each.agent)]

    async def _with_plain_receipt(self, request_id: bytes) -> list[TurnSummary]:
        receipts = [each for each in self._index.with_request_id(request_id) if self._agent in ("*", each[0])]
        return [each for agent, turn in receipts for each in await self._with_id(agent, turn)]


def _journal_key(key: str) -> str:
    """Return the key of the journal that a wait or the record of a failure belongs to."""
    agent, _, digest = key.split(".")
    return f"{agent}.turns.{digest}"


async def _keys(bucket: Bucket, pattern: str) -> list[str]:
    stream = stream_of(bucket)
    subjects = await stream.transport.subjects(stream.name, stream.pattern(pattern))
    return [each.removeprefix(f"$KV.{bucket.name}.") for each in subjects]
