"""Stores the bytes of one history so that only the most recently started turn can write it.

The newest bytes are in a small value, the head, which is rewritten with each addition. When the head gets too large,
its bytes move to a separate value, a segment.

Invariants: each write replaces the head that the same turn wrote before, so a superseded turn gets `SessionLost`.
Segments expire later than the head.
"""

from __future__ import annotations

from asyncio import gather
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from math import ceil, inf

from ...errors import CheckpointInvalid, Conflict, StorageFull
from ...storage import Delete, Put
from ...storage._store_interface import Store
from ._codec import decode_head, encode_head
from ._model import Head, SessionLost

TAIL_BYTES = 4 << 10
"""Maximum bytes of history in the head."""
VALUE_BYTES = 32 << 10
"""The last segment is extended up to this many bytes, so that there are few segments to read."""
MOST_VALUES = 500
"""Number of segments above which the history is compacted."""
FORGOTTEN_S = 60.0
"""TTL of the marker of a deleted value."""
AT_ONCE = 64
"""Number of segments that are read concurrently."""


class HistoryStore:
    """Reads and writes the history of one session during one turn.

    Args:
        store: The key-value store.
        key: The key of the head.
        name: The name of the session.
        turn: The unique id of this turn.
        keep_s: Seconds after which an unused session expires.
        clock: Returns the Unix time.
    """

    def __init__(
        self, store: Store, key: str, name: str, turn: str, *, keep_s: float, clock: Callable[[], float]
    ) -> None:
        self._store = store
        self._key = key
        self._what = f"session {name!r}"
        self._name = name
        self._turn = turn
        self._keep_s = ceil(keep_s)
        self._clock = clock
        self._head = Head()
        self._revision: int = 0
        self._last = b""  # the newest segment, if it can be extended
        self._unsure: Head | None = None  # a head whose write was not acknowledged

    @property
    def store(self) -> Store:
        return self._store

    @property
    def keep_s(self) -> float:
        """Seconds after which an unused session expires."""
        return self._keep_s

    @property
    def worn(self) -> bool:
        """Whether the history must be rewritten, because it has too many segments or they expire too soon."""
        head, needed_s = self._head, self._clock() + 1.5 * self._keep_s
        return head.end - head.first > MOST_VALUES or (head.kept > 0 and head.expires_s < needed_s)

    async def begin(self) -> bytes:
        """Fence off the writes of earlier turns, and return the history. Raises `CheckpointInvalid`."""
        while True:
            entry = await self._store.get(self._key)
            head = Head(name=self._name) if entry is None else decode_head(entry.value, self._what)
            mine = replace(head, turn=self._turn, changed_s=self._clock())
            value = encode_head(mine)
            try:
                with _said_what_to_delete():
                    if entry is None:
                        self._revision = await self._store.create(self._key, value, ttl_s=self._keep_s)
                    else:
                        self._revision = await self._store.update(self._key, value, entry.revision, ttl_s=self._keep_s)
            except Conflict:
                continue
            self._head = mine
            rest = await read_rest(self._store, self._key, mine, self._what)
            self._last = rest[-1] if rest else b""
            return b"".join([*rest, mine.tail])

    async def add(self, data: bytes) -> None:
        """Append to the history.

        Raises `SessionLost`, `StorageFailed` or `StorageFull`. After the last two, and after a cancellation, call
        `settle` to find out whether the data was stored.
        """
        head = replace(self._head, tail=self._head.tail + data)
        if len(head.tail) <= TAIL_BYTES:
            await self._write(head, [])
        else:
            await self._write(*self._moved(head))

    async def rewrite(self, data: bytes) -> None:
        """Replaces the whole history. Raises as `add`."""
        old, self._last = self._head, b""
        head = replace(old, first=old.end, expires_s=0.0, kept=0, tail=data)
        head, changes = (head, []) if len(data) <= TAIL_BYTES else self._moved(head)
        await self._write(head, [*changes, *removed(self._key, old)])

    async def settle(self) -> bool:
        """Return whether the last unacknowledged write was stored. Raises `SessionLost`."""
        entry = await self._store.get(self._key)
        if entry is None or decode_head(entry.value, self._what).turn != self._turn:
            raise self._lost()
        done = entry.revision != self._revision
        if done and self._unsure is not None:
            self._head, self._revision = self._unsure, entry.revision
        self._unsure = None
        return done

    def _moved(self, head: Head) -> tuple[Head, list[Put | Delete]]:
        """Return the head without its tail, and the writes that move the tail to segments."""
        last = self._last if len(self._last) + len(head.tail) <= VALUE_BYTES else b""
        data, first = last + head.tail, head.end - bool(last)
        most, ttl_s = self._store.max_value, 2.0 * self._keep_s
        parts = [data[at : at + most] for at in range(0, len(data), most)]
        expires_s = min(self._clock() + ttl_s, head.expires_s if head.kept else inf)
        kept = head.kept + len(head.tail)
        moved = replace(head, end=first + len(parts), expires_s=expires_s, kept=kept, tail=b"")
        return moved, [Put(f"{self._key}.{first + at}", part, ttl_s=ttl_s) for at, part in enumerate(parts)]

    async def _write(self, head: Head, others: list[Put | Delete]) -> None:
        head = replace(head, changed_s=self._clock())
        value, self._unsure = encode_head(head), head
        try:
            with _said_what_to_delete():
                if others:
                    self._last = b""
                    put = Put(self._key, value, self._revision, self._keep_s)
                    self._revision = (await self._store.commit([*others, put]))[-1]
                    self._last = next((each.value for each in reversed(others) if isinstance(each, Put)), b"")
                else:
                    self._revision = await self._store.update(self._key, value, self._revision, ttl_s=self._keep_s)
        except Conflict:
            raise self._lost() from None
        self._head, self._unsure = head, None

    def _lost(self) -> SessionLost:
        return SessionLost(
            f"{self._what}: another turn has continued it, or it was deleted. Nothing was stored. Open the "
            "session again"
        )


@contextmanager
def _said_what_to_delete() -> Generator[None]:
    """Add advice on freeing space to a `StorageFull`."""
    try:
        yield
    except StorageFull as error:
        command = "`agentbus session ls` shows the sessions, `agentbus session rm` deletes some"
        raise StorageFull(f"{error}: {command}") from error


async def read_rest(store: Store, key: str, head: Head, what: str) -> list[bytes]:
    """Read the segments of a head, oldest first. Raises `CheckpointInvalid`, prefixed by `what`, if one is missing."""
    found: list[bytes] = []
    for first in range(head.first, head.end, AT_ONCE):
        numbers = range(first, min(first + AT_ONCE, head.end))
        for entry in await gather(*(store.get(f"{key}.{number}") for number in numbers)):
            if entry is None:
                raise CheckpointInvalid(
                    f"{what}: a part of its history is missing. Delete the session, or use another name"
                )
            found.append(entry.value)
    return found


def removed(key: str, head: Head) -> list[Put | Delete]:
    """Return the changes that delete the segments of a head."""
    return [Delete(f"{key}.{number}", ttl_s=FORGOTTEN_S) for number in range(head.first, head.end)]
