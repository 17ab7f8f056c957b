"""Writes the keys of one log to a bucket, one write at a time, and only while no other process has written the log.

Creating each record once does not protect a log. A checkpoint removes the journal, so a writer that was paused could
overwrite newer files, and a writer whose records a restore has removed would leave a gap. Each write is therefore
committed together with a compare-and-set of one key, the fence, and gives the fence a value that it has never had.

A process that opens the log writes the fence, so the late writes of a dead predecessor are refused. If it leaves the
value unchanged, a living writer goes on, and the first of the two to write fences the other.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

from .._lowlevel.storage import REFUSALS, OutcomeUnknown, PendingWrite, backend_of, pending_write, read_confirmed
from ..errors import AgentBusError, Conflict, LedgerInvalid, StorageFull
from ..storage import Bucket, Delete, Put


class FencedWriter:
    """Finishes each write before it starts the next one. The fence is used only after `begin`.

    Args:
        bucket: The log's bucket.
        fence: The key of the fence.

    Attributes:
        created: The stored writes that had to create their key. Repeating one of them does nothing.
        ended: The error that every further write raises, or None.
    """

    def __init__(self, bucket: Bucket, fence: str) -> None:
        self.created: set[Put | Delete] = set()
        self.ended: AgentBusError | None = None
        self._bucket = bucket
        self._key = fence
        self._prefix = f"{backend_of(bucket).new_id()}.".encode()
        self._numbers = count()
        self._fence: tuple[int, bytes | None] | None = None  # The revision and the value.
        self._pending: PendingWrite | None = None
        self._writing = asyncio.Lock()

    async def begin(self, *, take_over: bool = False) -> None:
        """Write the fence for the first time. With `take_over`, all earlier writers are fenced at once."""
        # A takeover needs only the revision, which the write checks, so its first read need not be confirmed.
        guess = (await self._bucket.revision(self._key), None) if take_over else None
        while self._fence is None:
            (revision, value), guess = guess or await read_confirmed(self._bucket, self._key), None
            written = self._new_value() if take_over or value is None else value
            try:
                self._fence = await self._bucket.update(self._key, written, revision), written
            except Conflict, OutcomeUnknown:
                continue
            except StorageFull:  # The records of a full log can still be read and proved.
                if take_over:
                    raise
                self._fence = revision, value

    async def confirm(self) -> None:
        """Raise `LedgerInvalid` if another process has written the fence since this writer took over."""
        _, value = await read_confirmed(self._bucket, self._key)
        if value is None or not value.startswith(self._prefix):
            self.ended = _fenced()
        if self.ended:
            raise self.ended

    async def write(self, *changes: Put | Delete) -> None:
        """Commit changes. Without changes, only the fence is written.

        Raises `LedgerInvalid` if this writer is fenced, and the errors of `PendingWrite.send`.
        """
        async with self._writing:
            if self._pending is not None and not self.ended:
                with suppress(OutcomeUnknown, *REFUSALS):  # Its caller has had an error, and repeats the call.
                    await self._send(self._pending)
            while not changes or changes[-1] not in self.created:
                if self.ended:
                    raise self.ended
                guard = [Put(self._key, self._new_value(), self._fence[0])] if self._fence else []
                if await self._send(pending_write(self._bucket, *guard, *changes)):
                    return

    async def _send(self, write: PendingWrite) -> bool:
        """Send a write, and return whether it is stored. The write stays pending until its outcome is known."""
        self._pending, guard, change = write, write.changes[0], write.changes[-1]
        value = guard.value if isinstance(guard, Put) else None
        try:
            revision = (await write.send())[0]
        except (Conflict, OutcomeUnknown) as error:
            if self._fence is None:
                self._pending = None
                if isinstance(error, Conflict):
                    raise _fenced() from None
                raise
            revision, found = await read_confirmed(self._bucket, self._key)
            if found != value:
                if found == self._fence[1] and revision != self._fence[0]:  # Another process has only opened the log.
                    self._fence = revision, found
                else:
                    self.ended = _fenced()
                self._pending = None
                return False
        except REFUSALS:
            self._pending = None
            raise
        self._pending, self._fence = None, self._fence and (revision, value)
        if change.expected == 0:
            self.created.add(change)
        return True

    def _new_value(self) -> bytes:
        return b"%b%d" % (self._prefix, next(self._numbers))


def _fenced() -> LedgerInvalid:
    return LedgerInvalid(
        "another process has taken over this log, or the broker was restored from a backup. Make sure that only one "
        "process writes the log, and open the log again."
    )
