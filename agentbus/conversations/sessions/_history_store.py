"""Keeps the bytes of one history in a store, where they can only be added to by the turn that was begun last.

The newest bytes are in a small value, the head, which is written anew with each addition. When it gets too large, its
bytes move to a value of their own. Invariants: each write replaces the head that this turn has written before, so a
turn that another one has followed gets `SessionLost`. The values beside the head live longer than it.
"""

from __future__ import annotations

from asyncio import gather
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from math import ceil, inf

from ...errors import CheckpointInvalid, Conflict, StorageFull
from ...storage import Delete, Put
from ...storage._model import Store
from ._codec import decode_head, encode_head
from ._model import Head, SessionLost

TAIL_BYTES = 4 << 10
"""Bytes of the head's tail, at most."""
VALUE_BYTES = 32 << 10
"""Bytes up to which the last value beside the head takes more: so there are few to read."""
MOST_VALUES = 500
"""Values beside the head after which all are written anew, into fewer."""
FORGOTTEN_S = 60.0
"""Seconds after which the store forgets the deletion of a value."""
AT_ONCE = 64
"""Values that are read at the same time."""


class Archive:
    """One session's, for one turn.

    Args:
        store: the store.
        key: of the head.
        name: the session's.
        turn: names this turn among all.
        keep_s: seconds after which a session that is not used ends.
        clock: seconds since 1970.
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
        self._last = b""  # the newest value beside the head, if it may take more
        self._unsure: Head | None = None  # written, perhaps: the store did not answer

    @property
    def store(self) -> Store:
        """The store."""
        return self._store

    @property
    def keep_s(self) -> float:
        """Seconds after which the session ends if it is not used."""
        return self._keep_s

    @property
    def worn(self) -> bool:
        """Whether the history has to be written anew: it is in too many values, or they expire too soon."""
        head, needed_s = self._head, self._clock() + 1.5 * self._keep_s
        return head.end - head.first > MOST_VALUES or (head.kept > 0 and head.expires_s < needed_s)

    async def begin(self) -> bytes:
        """Has all writes of former turns refused, and returns the history. Raises `CheckpointInvalid`."""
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
        """Adds to the history. Raises `SessionLost`, `StorageFailed`, `StorageFull`: after the last two and after a
        cancellation, `settle` says whether it was added."""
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
        """Whether the last write was done after all, which had failed without a clear answer. Raises `SessionLost`."""
        entry = await self._store.get(self._key)
        if entry is None or decode_head(entry.value, self._what).turn != self._turn:
            raise self._lost()
        done = entry.revision != self._revision
        if done and self._unsure is not None:
            self._head, self._revision = self._unsure, entry.revision
        self._unsure = None
        return done

    # -- inside ----------------------------------------------------------------------------------------------------

    def _moved(self, head: Head) -> tuple[Head, list[Put | Delete]]:
        """The head without its tail, and the values that take it."""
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
            f"{self._what}: another turn has continued it, or it was deleted. Nothing was stored: open it again"
        )


@contextmanager
def _said_what_to_delete() -> Generator[None]:
    """Has `StorageFull` say how to make room."""
    try:
        yield
    except StorageFull as error:
        command = "`agentbus session ls` shows the sessions, `agentbus session rm` deletes some"
        raise StorageFull(f"{error}: {command}") from error


async def read_rest(store: Store, key: str, head: Head, what: str) -> list[bytes]:
    """The values beside a head, the oldest first. Raises `CheckpointInvalid` if one is missing; `what` begins its
    text."""
    found: list[bytes] = []
    for first in range(head.first, head.end, AT_ONCE):
        numbers = range(first, min(first + AT_ONCE, head.end))
        for entry in await gather(*(store.get(f"{key}.{number}") for number in numbers)):
            if entry is None:
                raise CheckpointInvalid(f"{what}: a part of it is missing: delete it, or use another name")
            found.append(entry.value)
    return found


def removed(key: str, head: Head) -> list[Put | Delete]:
    """The changes that delete the values beside a head."""
    return [Delete(f"{key}.{number}", ttl_s=FORGOTTEN_S) for number in range(head.first, head.end)]
