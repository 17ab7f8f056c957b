"""Writes the journal of a turn to the realm's bucket for agent state.

Values are numbered, and a value is written only if its number is unused. Of several processes that run a turn, only the
one that claimed it last can therefore write. The others get `TurnLost`. While one value is being stored, further
entries are batched for the next value. Each value is a replicated write with about 250 bytes of overhead, so a chunk
that closely follows another chunk also waits for up to `BATCH_S`. Anything else ends that wait.

A step has effects outside the journal, so it starts only after a recent write or check has proved that the turn is
still ours. The age of that proof is measured from the time of the request, because the reply may have been delayed
until after a takeover.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import aclosing, suppress
from hashlib import sha256

from .._concurrency._retry import retry
from .._concurrency._tasks import wait_for_event
from ..errors import (
    AgentBusError,
    Conflict,
    NotConnected,
    PayloadTooLarge,
    StorageFailed,
    StorageFull,
)
from ..storage._pending_write import OutcomeUnknown, PendingWrite
from ..storage._store_access import pending_write, read_confirmed
from ..storage._store_interface import Put, Store
from ..storage.turns._model import TurnLost, cancelled, missing, too_late_to_cancel, withdrawn
from ._codec import HEAD, TurnRecord, decode, decode_owner, encode, encode_owner
from ._journal_feed import JournalFeeds, UpdateSender
from ._journal_values import FORGOTTEN_S, confirmed_values, delete_values, read_values
from ._machine import Entry, PartEntry, TurnClaimed, TurnEnded, concerns_readers
from ._reopening import hook_progress
from ._replay_state import ReplayState

LARGEST = 16 << 20
"""Maximum bytes of a journal."""
AHEAD = 64 << 10
"""Unwritten bytes above which the handler must wait."""
MANY = 64
"""Unwritten entries above which the handler must wait."""
BATCH_S = 0.2
"""Seconds between two writes of a steady stream of chunks."""
LOOK_S = 2.0
"""Idle seconds after which the writer checks that no other process has written."""
CONFIRMED_S = 0.1
"""Seconds after a write or a check in which a step starts without another check."""
MAX_PROOF_AGE_S = 0.5
"""Seconds for which a write or a check proves ownership, measured from its request. A takeover takes much longer."""
PATIENCE_S = 300.0
"""Seconds for which an unacknowledged write is repeated. After that, the turn is left to its next delivery."""
VALUE_BYTES = 256
"""The approximate bytes that the broker stores for the key and the headers of a value."""


def key_of(agent: str, turn: str) -> str:
    """Return the key prefix of a turn's journal. `agent` is an agent name or ``*``."""
    return f"{agent}.turns.{sha256(turn.encode('utf-8', 'replace')).hexdigest()[:40]}"


class TurnJournal:
    """Reads, claims and appends to the journal of one turn.

    Args:
        store: The key-value store.
        key: The result of `key_of`.
        turn: The id of the turn.
        feeds: Sends the stored values to the readers.
        admission: The result of `encode_admission`, in case the first value must be written.

    Attributes:
        has_unstored_result: Whether the handler has received a result that is only queued. `StepRunner` sets it.
    """

    def __init__(
        self, store: Store, key: str, turn: str, feeds: JournalFeeds | None = None, admission: bytes = b""
    ) -> None:
        self.has_unstored_result = False
        self._store = store
        self._admission = admission
        self._inbox = "" if feeds is None else feeds.inbox
        self._updates = UpdateSender(feeds, key)
        self._key = key
        self._turn = turn
        self._what = f"turn {turn}"
        self._next = 0
        self._size = 0
        self._waiting: deque[tuple[bytes, bool]] = deque()  # each entry, and whether it concerns readers
        self._ahead = 0  # bytes in `_waiting`
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._batch_until = 0.0  # the time until which chunks are collected, or 0 if the next write is due at once
        self._flushed = asyncio.Event()  # ends the wait for that time
        self._is_streaming = False  # whether a chunk was added after the last `_flush`
        self._closed = self._must_check = False
        self._requested_at = 0.0  # when the last proof of ownership was requested
        self._confirmed_at = 0.0  # when that proof arrived
        self._failed: AgentBusError | None = None
        self._read_ahead: ReplayState | None = None  # the result of `read_ahead`, until the next read or the claim

    def first_value(self, owner: str, receipt_key: str) -> Put:
        """Return the write that creates the journal."""
        value = encode_owner(owner, turn=self._turn, reader_inbox=self._inbox, receipt_key=receipt_key)
        return Put(f"{self._key}.0", value + self._admission, 0)

    async def begin(self, owner: str = "", receipt_key: str = "") -> bool:
        """Write the first value unless it exists. Return False if a caller of an earlier release has chosen this id.

        Raises `StorageFull` and the other errors of the store.
        """
        put = self.first_value(owner, receipt_key)
        while True:
            with suppress(Conflict):  # the request is repeated, or the network has delivered it twice
                await self._store.create(put.key, put.value)
                return True
            if (first := (await read_confirmed(self._store, put.key))[1]) is not None:
                return not decode_owner(first, self._what)[1]

    async def exists(self) -> bool:
        """Whether the turn was asked for, and its journal has not been removed."""
        return (await read_confirmed(self._store, f"{self._key}.0"))[1] is not None

    async def withdraw(self) -> None:
        """End the turn unless a process has claimed it. The withdrawal and the first claim compete for one key."""
        await self.begin()
        self._next = 1
        with suppress(Conflict):
            await self._write(encode(TurnEnded(withdrawn())))

    async def take(self, taken: TurnClaimed, *, first: bool, may_take_over: bool = True) -> ReplayState | None:
        """Claim the turn, fence off all other processes, and return the state to replay.

        The result is None if the turn has ended, or if another event has started it.

        Args:
            taken: The first entry to write.
            first: Whether this is probably the first process to run the turn.
            may_take_over: Whether to claim a turn that this event has already started.

        Raises:
            CheckpointInvalid: The journal is damaged or incomplete.
            TurnLost: The turn has started, and `may_take_over` is false.
        """
        course, self._read_ahead = self._read_ahead, None
        if course is None:
            self._next = 1
            course = ReplayState() if first else await self.read()
        while self._next and course.ended is None and course.event in ("", taken.event):  # 0 means removed
            if course.event and not may_take_over:
                raise TurnLost(f"{self._what}: a later delivery has started it")
            self._updates.inboxes = (taken.reader_inbox, taken.caller_inbox) if course.event else (taken.reader_inbox,)
            try:
                self._requested_at = asyncio.get_running_loop().time()
                await self._write(encode(taken), may_wait=not course.event)
            except Conflict:
                course = await self.read()
            else:
                self._confirmed_at = asyncio.get_running_loop().time()
                return course
        return None

    async def read_ahead(self) -> bool:
        """Read the journal for `take`, and return whether the turn has started and has not ended.

        If another process writes meanwhile, the claim conflicts with that value, and `take` reads the journal again.
        """
        with suppress(AgentBusError):  # `take` reports the error.
            course = await self.read()
            if course.event and course.ended is None:
                self._read_ahead = course
        return self._read_ahead is not None

    async def read(self) -> ReplayState:
        """Read the whole journal. Unless the turn has ended, a confirmed read proves that no value is left out."""
        self._read_ahead = None
        course, self._next, self._size = ReplayState(), 0, 0
        async with aclosing(confirmed_values(self._store, self._key, self._what)) as values:
            while course.ended is None and (value := await anext(values, None)):
                for entry in decode(value.value, self._what):
                    course.read(entry)
                    if isinstance(entry, TurnClaimed) and entry.reader_inbox:
                        self._updates.inboxes = entry.reader_inbox, entry.caller_inbox
                if not self._next:
                    self._updates.inboxes = (TurnRecord.FromString(value.value).reader_inbox,)
                self._next += 1
                self._size += len(value.value)
        return course

    async def entries_if_ended(self) -> list[Entry]:
        """Return all entries of a finished turn, or an empty list if an entry is not found. Reads may be stale."""
        entries: list[Entry] = []
        for number, value in enumerate(await read_values(self._store, self._key)):
            if value.key != f"{self._key}.{number}":
                break
            for entry in decode(value.value, self._what):
                entries.append(entry)
                if isinstance(entry, TurnEnded):
                    return entries
        return []

    async def cancel(self, failure: Exception | None = None) -> None:
        """Ends the turn, by default as cancelled, unless it has ended. Raises `TurnNotFound` and `Refused`."""
        while (replay := await self.read()).ended is None:
            if not self._next:
                raise missing(self._turn)
            if failure is None and hook_progress(replay) is not None:
                raise too_late_to_cancel()
            try:
                await self._write(encode(TurnEnded(failure or cancelled())))
            except Conflict:
                continue
            return

    @property
    def stored_bytes(self) -> int:
        """The approximate room that the values read or written so far take in the bucket."""
        return self._size + VALUE_BYTES * self._next

    async def remove(self) -> None:
        """Deletes the journal of a turn that has ended."""
        await delete_values(self._store, self._key, self._next)

    # -- while a handler runs --------------------------------------------------------------------------------------

    def add(self, entry: Entry) -> None:
        """Queue an entry for writing. Raises `PayloadTooLarge`."""
        data = encode(entry)
        most = self._store.max_value - len(HEAD)
        if len(data) > most:
            raise PayloadTooLarge(
                f"{self._what}: a part or a step result has {len(data)} bytes, but a journal entry takes at most "
                f"{most}. Put it into ctx.content, and pass on its address"
            )
        if self._size + len(data) > LARGEST and not isinstance(entry, TurnEnded):
            raise PayloadTooLarge(
                f"{self._what}: its journal would have more than {LARGEST >> 20} MiB. Put large results into "
                "ctx.content, or split the work into several turns"
            )
        self._size += len(data)
        self._ahead += len(data)
        self._waiting.append((data, concerns_readers(entry)))
        if isinstance(entry, PartEntry):
            self._is_streaming = True
        else:
            self._flush()
        if self._failed is None:
            self._idle.clear()
        self._wake.set()

    def _flush(self) -> None:
        """Write the queued chunks and the next chunk without a delay."""
        self._is_streaming = False
        self._batch_until = 0.0
        self._flushed.set()

    @property
    def behind(self) -> bool:
        """Whether so much is queued that the handler should wait."""
        return self._ahead > AHEAD or len(self._waiting) > MANY

    async def stored(self) -> None:
        """Waits until all that was added is stored. Raises what `write` has raised."""
        self._flush()
        await self._idle.wait()
        if self._failed is not None:
            raise self._failed

    async def result_stored(self) -> None:
        """Wait until a queued result is stored. Unlike `stored`, this succeeds if the turn ends meanwhile."""
        if self.has_unstored_result:
            await self._idle.wait()
        if self.has_unstored_result and self._failed is not None:
            raise self._failed

    def check_now(self) -> None:
        """Make `write` check at once whether the turn was cancelled or taken over."""
        if self._failed is None and not self._closed:
            self._must_check = True
            self._flush()
            self._idle.clear()
            self._wake.set()

    async def confirm(self) -> None:
        """Raise `TurnLost` if the turn was cancelled or taken over while its handler was silent."""
        now = asyncio.get_running_loop().time
        max_age_s = MAX_PROOF_AGE_S
        self._flush()
        if now() - self._confirmed_at <= CONFIRMED_S and now() - self._requested_at <= max_age_s:
            return
        while True:
            self.check_now()
            await self.stored()
            if now() - self._requested_at <= max_age_s:
                return
            max_age_s *= 2  # A turn must also progress on a link that is always slow.

    def close(self) -> None:
        """Let `write` return once the queue is empty."""
        self._closed = True
        self._flush()
        self._wake.set()

    async def write(self) -> None:
        """Write the queued entries until `close` is called.

        Raises:
            TurnLost: Another process has taken over the turn, or the turn was cancelled.
            StorageFailed: The store does not respond, or is full.
        """
        try:
            while self._waiting or self._must_check or not self._closed:
                if self._waiting:
                    await self._collect_chunks()
                must_check, self._must_check = self._must_check, False
                if self._waiting or must_check:
                    await self._write_or_check()
                elif not await self._woken() and await self._store.revision(f"{self._key}.{self._next}"):
                    raise Conflict(self._key)
                if not self._waiting and not self._must_check:
                    self.has_unstored_result = False
                    self._idle.set()
        except AgentBusError as error:
            lost = TurnLost(f"{self._what}: another process has continued it, or it was cancelled")
            self._failed = lost if isinstance(error, Conflict) else error
            raise self._failed from None
        finally:  # The handler may ignore its cancellation, and its tasks may outlive it.
            self._failed = self._failed or TurnLost(f"{self._what}: this run of its handler has ended")
            self._idle.set()

    async def _collect_chunks(self) -> None:
        """Wait until the next write is due."""
        now = asyncio.get_running_loop().time
        if self._batch_until and now() < self._batch_until and not self.behind:
            self._flushed.clear()
            await wait_for_event(self._flushed, self._batch_until - now())
        if self._is_streaming:
            self._batch_until = now() + BATCH_S

    async def _write_or_check(self) -> None:
        """Prove ownership by writing queued entries, or else by a confirmed read. Raises `Conflict`."""
        now = asyncio.get_running_loop().time
        requested_at = now()
        if self._waiting:
            entries, is_needed = self._some()
            await self._write(entries, is_needed=is_needed)
        elif (await read_confirmed(self._store, f"{self._key}.{self._next}"))[0]:
            raise Conflict(self._key)
        # After a long time, the next number may be unused only because a successor has removed the whole journal.
        if now() - self._requested_at > FORGOTTEN_S and not await self.exists():
            raise Conflict(self._key)
        self._requested_at = requested_at
        self._confirmed_at = now()

    def _some(self) -> tuple[bytes, bool]:
        """Dequeue as many entries as fit into one value. Also return whether any of them concerns readers."""
        found: list[bytes] = []
        room = self._store.max_value - len(HEAD)
        is_any_needed = False
        while self._waiting and len(self._waiting[0][0]) <= room:
            entry, is_needed = self._waiting.popleft()
            room -= len(entry)
            found.append(entry)
            is_any_needed |= is_needed
        data = b"".join(found)
        self._ahead -= len(data)
        return data, is_any_needed

    async def _woken(self) -> bool:
        """Wait for a new entry. Return False if none is added within `LOOK_S`."""
        self._wake.clear()
        return await wait_for_event(self._wake, LOOK_S)

    async def _write(self, entries: bytes, *, is_needed: bool = True, may_wait: bool = False) -> None:
        """Store the next value. Raises `Conflict` if another process has stored a value with its number."""
        key, expected = f"{self._key}.{self._next}", 0
        while True:
            try:
                await _decide(pending_write(self._store, Put(key, HEAD + entries, expected)))
                break
            except StorageFull as error:
                raise StorageFailed(f"{self._what} waits until there is room: {error}") from error
            except Conflict, OutcomeUnknown:
                expected, value = await read_confirmed(self._store, key)  # the key may only hold a deletion marker
                if value is not None:
                    raise Conflict(key) from None
        self._updates.stored(self._next, HEAD + entries, is_needed=is_needed, may_wait=may_wait)
        self._next += 1


async def _decide(write: PendingWrite) -> None:
    """Repeat a write until it is stored or refused, so that an outage does not discard the result of a step."""
    await retry(
        write.send, (StorageFailed, NotConnected), delay_s=0.5, timeout_s=PATIENCE_S, only_if=lambda _: write.undecided
    )
