"""Reads the reply of a durable turn from its journal, on any node and from any chunk onwards.

The reader that serves the caller receives the values from their writer (see `_journal_feed`). Any other reader follows
the journal by notices (see `_journal_tail`), and so does a reader whose writer sends it nothing. No reader needs a
consumer.

An update or a notice can be lost, so a reader also polls the journal during a silence. The pauses grow with the silence
and with the number of the node's readers, because the polls for a burst of queued turns would take all of its time.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Self

from google.protobuf.message import DecodeError, Message

from ..agents._cross_thread_calls import in_loop
from ..agents._handler_context import bus_of
from ..agents._request_and_gather import Speaker
from ..agents._send_argument_validation import is_number
from ..agents._streamed_replies import Answer
from ..declared._sender_conflicts import identified, parse_identified
from ..errors import AgentBusError, Closed, ConfigurationError, SchemaMismatch, TurnCancelled
from ..messaging._encoding._serialization import full_name
from ..messaging._requests._request_call import ON_AWAITED_METHOD, DurableMethod
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import entries_confirmed, get_confirmed
from ..storage._store_interface import Entry as Value
from ..storage.turns._model import SILENT_S, TurnState, missing
from ._caller_checks import ask_to_read
from ._codec import TurnJoined, decode
from ._journal_feed import JournalFeed, JournalFeeds
from ._journal_store import JournalStore
from ._journal_tail import JournalTail
from ._journal_values import number_of, read_values
from ._journal_writer import key_of
from ._machine import CallOutage, Entry, PartEntry, TurnClaimed, TurnEnded, concerns_readers
from ._retry_links import latest_retry
from ._turn_lookup import FoundTurn, find_turn

BEGUN_S = 5.0
"""Seconds within which a followed turn must have been requested, and also started unless a process died."""
POLL_S = 3.0
"""Seconds of silence before the journal is read directly."""
SHORTEST_WAIT_S = 0.05
FIRST_POLL_S = 1.0
"""Seconds until a new turn without updates is read directly. Earlier reads would add to the load of busy hosts."""
RAREST_POLL_S = 60.0
"""The pauses grow with the silence up to this length, because thousands of turns may wait for days."""
EXPIRY_CHECK_S = 3600.0
"""Seconds of silence between two checks that the journal still exists. No update reports its removal."""


class JournalReader[R: Message]:
    """Streams the stored and future chunks of a turn until the turn ends. Use it with ``async with``.

    Args:
        feeds: The node's updates and notices.
        bucket: The bucket with the journal.
        turn: The id of the turn.
        kind: The message type of the chunks.
        agent: The agent that runs the turn.
        after: The number of chunks to skip.
        begun_s: Seconds within which the turn must have been requested, or None for no limit.
        entries: All entries of a finished turn, if the caller has already read them.
        feed: The updates from the journal's writer. The reader closes it.

    Attributes:
        values: The number of journal values read. The first value only records the request.
        ended: Whether the end of the turn was read.
        on_outage: Receives each such entry that is read. See `_waiting_callers`.
    """

    def __init__(
        self,
        feeds: JournalFeeds,
        bucket: Bucket,
        turn: str,
        kind: type[R],
        *,
        agent: str,
        after: int = 0,
        begun_s: float | None = None,
        entries: Sequence[Entry] = (),
        feed: JournalFeed | None = None,
    ) -> None:
        self._bucket = bucket
        self._turn = turn
        self._kind = kind
        self._agent = agent
        self._skip = after
        self._declaration = b""  # of the process that has written the current chunks
        self._begun_s = begun_s
        self._feeds = feeds
        self._feed = feed
        self._tail: JournalTail | None = None  # It is opened by the first read without a feed.
        self._now = asyncio.get_running_loop().time
        self._read_at = self._now()  # when the last value arrived
        self._polled_at = self._read_at  # the same, or when a later direct read found nothing
        self._is_behind = feed is not None and feed.is_caller  # whether the next value is probably stored already
        self._found_at = self._read_at  # when a check last found the journal
        self._hashes: list[int] = []  # of the values read, or 0 for a value that does not concern readers
        self.values = 0
        self.ended = False
        self.on_outage: Callable[[CallOutage], None] | None = None
        self._entries: deque[Entry] = deque(entries)
        if feed is not None and not feed.is_caller:  # This node has just stored or read the first value.
            self._hashes.append(0)
            self.values = 1

    @property
    def agent(self) -> str:
        """The agent that runs the turn."""
        return self._agent

    @property
    def turn(self) -> str:
        """The id of the turn."""
        return self._turn

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._close_feed()
        if self._tail is not None:
            self._tail.close()
            self._tail = None

    def _close_feed(self) -> None:
        """Any further read follows the notices."""
        if self._feed is not None:
            self._feed.close()
            self._feed = None

    async def next(self) -> R | None:
        """Return the next chunk, or None after the last one. A cancelled call loses no chunk.

        Raises:
            TurnNotFound: The turn has not started, or its journal was removed.
            AgentBusError: The turn ended with this error.
        """
        entry = await self.entry()
        if isinstance(entry, TurnEnded):
            if entry.failure is not None:
                raise entry.failure
            return None
        return _parse(self._kind, entry)

    async def entry(self) -> PartEntry | TurnEnded:
        """Like `next`, but returns the part without parsing it, and the turn's end instead of raising its error."""
        while True:
            while not self._entries:
                self._take(await (self._followed_value() if self._feed is None else self._fed_value(self._feed)))
            entry = self._entries[0]
            if isinstance(entry, TurnEnded):  # the end stays in the queue for later calls
                self.ended = True
                return entry
            self._entries.popleft()
            if not isinstance(entry, PartEntry):
                if isinstance(entry, TurnClaimed):
                    self._declaration = entry.declaration
                if isinstance(entry, CallOutage) and self.on_outage is not None:
                    self.on_outage(entry)
                continue
            if not self._skip:
                return PartEntry(identified(entry.payload, self._declaration)) if self._declaration else entry
            self._skip -= 1

    async def _fed_value(self, feed: JournalFeed) -> Value:
        timeout_s = 0.0 if feed.is_ahead or self._is_behind else self._until_poll_s()
        while (value := await feed.next(self.values, timeout_s)) is None:
            is_due = feed.is_ahead or self._is_behind or self._until_poll_s() < SHORTEST_WAIT_S
            if is_due and (value := await self._poll()) is not None:
                self._is_behind = True  # Further updates may be missing.
                return value
            timeout_s = self._until_poll_s()
        self._is_behind = False
        return value

    async def _followed_value(self) -> Value:
        if self._tail is None:
            self._tail = JournalTail(self._feeds, self._bucket, key_of(self._agent, self._turn), self._turn)
        until_s = inf
        if self.values <= 1 and self._begun_s is not None:  # the first value only records the request
            until_s = self._read_at + self._begun_s + (SILENT_S if self.values else 0.0)
        while True:
            timeout_s = min(self._until_poll_s(), until_s - self._now())
            value = await self._tail.next(self.values, timeout_s)
            self._polled_at = self._now()
            if value is not None and number_of(value) == self.values:
                return value
            if value is not None:
                self._take(value)  # This compares it with the value that was read before.
            if self._now() >= until_s:
                if (value := await get_confirmed(self._bucket, self._next_key)) is None:
                    raise missing(self._turn)
                return value

    def _pause_s(self) -> float:
        """Return the time from the last read to the next poll."""
        silent_s = self._polled_at - self._read_at
        shortest_s = FIRST_POLL_S if self.values <= 1 and not silent_s else POLL_S
        return min(RAREST_POLL_S, max(shortest_s, silent_s / 10, self._feeds.poll_pause_s))

    def _until_poll_s(self) -> float:
        return self._polled_at + self._pause_s() - self._now()

    async def _poll(self) -> Value | None:
        """Read the next value directly."""
        value = None
        with suppress(AgentBusError):
            value = await self._bucket.get(self._next_key)
        self._polled_at = self._now()
        self._is_behind = False
        if value is None and await self._has_expired():
            raise missing(self._turn)
        return value

    async def _has_expired(self) -> bool:
        now = self._now()
        if now - max(self._read_at, self._found_at) >= EXPIRY_CHECK_S:
            with suppress(AgentBusError):  # The next poll tries again.
                if await get_confirmed(self._bucket, f"{key_of(self._agent, self._turn)}.0") is None:
                    return True
                self._found_at = now
        return False

    @property
    def _next_key(self) -> str:
        return f"{key_of(self._agent, self._turn)}.{self.values}"

    def _take(self, value: Value) -> None:
        number = number_of(value)
        entries = [entry for entry in decode(value.value, f"turn {self._turn}") if concerns_readers(entry)]
        digest = hash(value.value) if entries else 0
        # A value arrives again from a poll, or after a restore. A restored turn may then differ.
        if number < self.values and self._hashes[number] == digest:
            return
        if number != self.values:
            raise missing(self._turn)
        self._hashes.append(digest)
        self.values += 1
        self._read_at = self._now()
        self._polled_at = self._read_at
        self._entries.extend(entries)
        for entry in entries:
            if self._feed is not None and isinstance(entry, TurnClaimed) and not self._feed.is_served_by(entry):
                self._close_feed()


def _parse[R: Message](kind: type[R], entry: PartEntry) -> R:
    try:
        return parse_identified(kind, entry.payload)
    except DecodeError as error:
        raise SchemaMismatch(f"a part of the turn is not a {full_name(kind)}: {error}") from None


def _parse_all[R: Message](kind: type[R], entries: Sequence[Entry]) -> Iterator[R]:
    declaration = b""
    for entry in entries:
        if isinstance(entry, TurnClaimed):
            declaration = entry.declaration
        elif isinstance(entry, PartEntry):
            yield _parse(kind, PartEntry(identified(entry.payload, declaration)))


async def read_state[R: Message](speaker: Speaker, turn: str, kind: type[R]) -> TurnState[R]:
    """See `Node.turn_state`."""
    bus, scope = bus_of(speaker), speaker._caller_scope()  # pyright: ignore[reportPrivateUsage]
    bucket = await bus.shared(JournalStore).bucket()
    if (found := await find_turn(bus, bucket, turn, scope)) is None:
        raise missing(turn)
    found = await latest_retry(bucket, found)
    state = await state_of(bucket, found, turn, kind)
    await ask_to_read(speaker, bucket, found)  # The agent checks the reply too, so it must not see an earlier state.
    return state


async def state_of[R: Message](bucket: Bucket, found: FoundTurn, turn: str, kind: type[R]) -> TurnState[R]:
    """Read a journal. `turn` is the id that the caller has given."""
    agent = found.agent
    key = key_of(agent, found.id)
    values = await read_values(bucket, key) or await entries_confirmed(bucket, f"{key}.*")
    if not values or not values[0].key.endswith(".0"):
        raise missing(turn)
    entries = [entry for value in values for entry in decode(value.value, f"turn {turn}")]
    parts = tuple(_parse_all(kind, entries))
    end = next((entry for entry in entries if isinstance(entry, TurnEnded)), None)
    if end is None:
        return TurnState(agent=agent, status="running" if entries else "waiting", parts=parts)
    status = "completed" if end.failure is None else "cancelled" if isinstance(end.failure, TurnCancelled) else "failed"
    return TurnState(agent=agent, status=status, parts=parts, error=end.failure)


class FollowedAnswer[R: Message](Answer[R]):
    """The reply of a followed turn: ``async with node.follow(...) as answer: async for part in answer: ...``.

    Leaving the block does not end the turn.

    Args:
        find: Returns the turn once it has a journal, however long that takes. The default looks for the id `turn`.
    """

    _written = "async with node.follow(...) as answer:"

    def __init__(
        self,
        speaker: Speaker,
        turn: str,
        kind: type[R],
        after: int,
        find: Callable[[], Awaitable[FoundTurn]] | None = None,
    ) -> None:
        super().__init__(speaker._port(), kind, lambda: None)  # pyright: ignore[reportPrivateUsage]
        if not is_number(after) or after < 0:
            raise ConfigurationError(f"after={after!r} is invalid. Pass the number of parts that were already read")
        self._turn = turn
        self._after = after
        self._find = find
        self._speaker = speaker
        self._scope = speaker._caller_scope()  # pyright: ignore[reportPrivateUsage]
        self._bucket: Bucket | None = None  # It is set within the block.
        self._parts: JournalReader[R] | None = None
        self._found: FoundTurn | None = None
        self._verdict: TurnJoined | None = None  # the latest result of `ask_to_read`

    @property
    def id(self) -> str:
        """The turn's id."""
        return self._turn

    async def __aenter__(self) -> Self:
        await in_loop(self._port, self._open)
        return self

    async def _open(self) -> None:
        self._bucket = await self._port.bus.shared(JournalStore).bucket()

    async def _next_part(self, bucket: Bucket) -> R | None:
        if self._parts is None:
            self._parts = await self._open_journal(bucket)
        try:
            part = await self._wait_for_part(self._parts)
        except AgentBusError:
            if self._verdict is not None and self._parts.ended:
                await self._ask(bucket)
            raise
        if self._verdict is not None and self._verdict.is_provisional:
            await self._ask(bucket)
        return part

    async def _ask(self, bucket: Bucket) -> None:
        assert self._found is not None
        self._verdict = await ask_to_read(self._speaker, bucket, self._found)

    async def _wait_for_part(self, parts: JournalReader[R]) -> R | None:
        if (on_awaited := ON_AWAITED_METHOD.get()) is None:
            return await parts.next()
        wait = asyncio.get_running_loop().create_future()
        on_awaited(DurableMethod(parts.agent, ""), wait)
        try:
            return await parts.next()
        finally:
            wait.cancel()

    async def _open_journal(self, bucket: Bucket) -> JournalReader[R]:
        self._found = found = await (self._find() if self._find else self._find_by_id(bucket))
        await self._ask(bucket)
        feeds, begun_s = self._port.bus.shared(JournalFeeds), None if self._find else BEGUN_S
        parts = JournalReader(
            feeds, bucket, found.id, self._kind, agent=found.agent, after=self._after, begun_s=begun_s
        )
        return await parts.__aenter__()

    async def _find_by_id(self, bucket: Bucket) -> FoundTurn:
        """Wait until the turn has been requested, because only its journal shows whose turn it is."""
        time = asyncio.get_running_loop().time
        until_s = time() + BEGUN_S
        pause_s = SHORTEST_WAIT_S
        while (found := await find_turn(self._port.bus, bucket, self._turn, self._scope)) is None:
            if time() >= until_s:
                raise missing(self._turn)
            await asyncio.sleep(min(pause_s, until_s - time()))
            pause_s *= 2
        if (retry := await latest_retry(bucket, found)) != found and await self._can_continue(bucket, found, retry):
            return retry
        return found

    async def _can_continue(self, bucket: Bucket, failed: FoundTurn, retry: FoundTurn) -> bool:
        """Return whether a retry starts with the chunks that are skipped, so that two replies are not spliced."""
        if not self._after:
            return True
        old, new = [await state_of(bucket, each, self._turn, self._kind) for each in (failed, retry)]
        count = min(self._after, len(old.parts))
        return old.parts[:count] == new.parts[:count]

    async def __aexit__(self, *_: object) -> None:
        self._bucket = None
        parts, self._parts = self._parts, None
        if parts is not None:
            await in_loop(self._port, partial(parts.__aexit__))

    async def __anext__(self) -> R:
        if self._bucket is None:
            raise Closed(f"a streaming reply must be read within its block. Write `{self._written}`")
        part = await in_loop(self._port, partial(self._next_part, self._bucket))
        if part is None:
            raise StopAsyncIteration
        return part
