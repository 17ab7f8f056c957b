"""Writes the journal of a turn, in the bucket that each realm has for its agents' states.

Each value has a number, and is only written if there is none of that number. So of several processes that work at a
turn, only the one that has taken it last can write; the others get `TurnLost`. While a value is being stored, further
entries collect for the next one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from hashlib import sha256

from ...errors import AgentBusError, CheckpointInvalid, Conflict, PayloadTooLarge, StorageFailed, StorageFull
from .._model import Delete, Store
from ._codec import HEAD, decode, encode
from ._machine import Course, Ended, Entry, Taken
from ._model import TurnLost, cancelled, missing

KEEP_S = 7 * 86400
"""Seconds after which the store drops a value: the longest time that a turn may take."""
LARGEST = 16 << 20
"""Bytes that a journal may have."""
AHEAD = 64 << 10
"""Bytes that may wait to be stored before the handler waits, too."""
MANY = 64
"""The same in entries."""
LOOK_S = 2.0
"""Seconds without anything to write after which it is checked that nobody else has."""
FORGOTTEN_S = 60.0
"""Seconds after which the store forgets a deletion."""
AT_ONCE = 500
"""Values that are deleted at once."""


def key_of(agent: str, turn: str) -> str:
    """The key below which the values of a turn's journal are. `agent`: its name, or ``*``."""
    return f"{agent}.turns.{sha256(turn.encode('utf-8', 'replace')).hexdigest()[:40]}"


class Journal:
    """One turn's.

    Args:
        store: the store.
        key: see `key_of`.
        turn: the turn's id.
    """

    def __init__(self, store: Store, key: str, turn: str) -> None:
        self._store = store
        self._key = key
        self._turn = turn
        self._what = f"turn {turn}"
        self._next = 0
        self._size = 0
        self._waiting: deque[bytes] = deque()
        self._ahead = 0  # bytes of that
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._closed = False
        self._failed: AgentBusError | None = None

    async def begin(self) -> None:
        """The turn was asked for. Raises `StorageFull` and other errors of the store."""
        with suppress(Conflict):  # it was before: a network may bring a request twice
            await self._store.create(f"{self._key}.0", HEAD, ttl_s=KEEP_S)

    async def exists(self) -> bool:
        """Whether the turn was asked for, and its journal has not been removed."""
        return bool(await self._store.revision(f"{self._key}.0"))

    async def take(self, taken: Taken, *, first: bool) -> Course | None:
        """Goes on with the turn, in place of all other processes. None: there is nothing to go on with, as it has
        ended, or another event has begun it.

        Args:
            taken: the first entry that is written.
            first: whether no process has probably had it yet.

        Raises:
            CheckpointInvalid: the journal is damaged, or not whole any more.
        """
        self._next = 1
        course = Course() if first else await self.read()
        while self._next and course.ended is None and course.event in ("", taken.event):  # 0: it was removed
            try:
                await self._write(encode(taken))
            except Conflict:
                course = await self.read()
            else:
                return course
        return None

    async def read(self) -> Course:
        """What the journal says."""
        course, self._next, self._size = Course(), 0, 0
        for value in await self._store.entries(f"{self._key}.*"):
            if value.key != f"{self._key}.{self._next}":
                raise CheckpointInvalid(f"{self._what}: its journal is not whole: the turn has taken too long")
            for entry in decode(value.value, self._what):
                course.read(entry)
            self._next += 1
            self._size += len(value.value)
        return course

    async def cancel(self) -> None:
        """Ends the turn, unless it has ended. Raises `TurnNotFound`."""
        while (await self.read()).ended is None:
            if not self._next:
                raise missing(self._turn)
            try:
                await self._write(encode(Ended(cancelled())))
            except Conflict:
                continue
            return

    async def remove(self) -> None:
        """Deletes the journal of a turn that has ended."""
        for first in range(0, self._next, AT_ONCE):
            numbers = range(first, min(first + AT_ONCE, self._next))
            await self._store.commit([Delete(f"{self._key}.{number}", ttl_s=FORGOTTEN_S) for number in numbers])

    # -- while a handler runs --------------------------------------------------------------------------------------

    def add(self, entry: Entry) -> None:
        """Has an entry written soon. Raises `PayloadTooLarge`."""
        data = encode(entry)
        most = self._store.max_value - len(HEAD)
        if len(data) > most:
            raise PayloadTooLarge(
                f"{self._what}: a part, or the result of a step, has {len(data)} bytes, and a journal takes {most}: "
                "put it into ctx.content, and pass on its address"
            )
        if self._size + len(data) > LARGEST and not isinstance(entry, Ended):
            raise PayloadTooLarge(
                f"{self._what}: its journal would have more than {LARGEST >> 20} MiB: put large results into "
                "ctx.content, or make several turns of it"
            )
        self._size += len(data)
        self._ahead += len(data)
        self._waiting.append(data)
        if self._failed is None:
            self._idle.clear()
        self._wake.set()

    @property
    def behind(self) -> bool:
        """Whether so much waits that the handler should, too."""
        return self._ahead > AHEAD or len(self._waiting) > MANY

    async def stored(self) -> None:
        """Waits until all that was added is stored. Raises what `write` has raised."""
        await self._idle.wait()
        if self._failed is not None:
            raise self._failed

    def close(self) -> None:
        """Nothing more will be added: `write` ends."""
        self._closed = True
        self._wake.set()

    async def write(self) -> None:
        """Writes what is added, until `close`.

        Raises:
            TurnLost: another process has gone on with the turn, or it was cancelled.
            StorageFailed: the store does not answer, or is full.
        """
        try:
            while self._waiting or not self._closed:
                if self._waiting:
                    await self._write(self._some())
                    if not self._waiting:
                        self._idle.set()
                elif not await self._woken() and await self._store.revision(f"{self._key}.{self._next}"):
                    raise Conflict(self._key)
        except AgentBusError as error:
            lost = TurnLost(f"{self._what}: another process has continued it, or it was cancelled")
            self._failed = lost if isinstance(error, Conflict) else error
            self._idle.set()  # for a handler that ignores its cancellation
            raise self._failed from None

    def _some(self) -> bytes:
        """As many of the entries that wait as one value takes."""
        found, room = list[bytes](), self._store.max_value - len(HEAD)
        while self._waiting and len(self._waiting[0]) <= room:
            room -= len(self._waiting[0])
            found.append(self._waiting.popleft())
        data = b"".join(found)
        self._ahead -= len(data)
        return data

    async def _woken(self) -> bool:
        """Waits until something was added. False: nothing was, for a while."""
        self._wake.clear()
        try:
            async with asyncio.timeout(LOOK_S):
                return await self._wake.wait()
        except TimeoutError:
            return False

    async def _write(self, entries: bytes) -> None:
        try:
            await self._store.create(f"{self._key}.{self._next}", HEAD + entries, ttl_s=KEEP_S)
        except StorageFull as error:
            raise StorageFailed(f"{self._what} waits until there is room: {error}") from error
        self._next += 1
