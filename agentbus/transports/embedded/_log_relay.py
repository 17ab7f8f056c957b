"""Copy the log of a nats-server to standard error, and notice the storage errors in it.

Polling the free space misses a quota, and a disk that is full only for a moment. Checksums miss a block that the server
has already cut off. The log is the only other source that needs neither the system account nor a monitoring port.
"""

from __future__ import annotations

import asyncio
import os
import re
import threading
from contextlib import suppress
from typing import IO, Self

_PREFIX = rb"[][\d/:. ]*\[(ERR|WRN)\] "
"""The patterns match only at the start of a line, because other lines quote the text of clients."""
_FAILED_WRITE = re.compile(_PREFIX + rb"(JetStream out of |(Filestore|RAFT) \[.*\] Critical write error)")
_BROKEN_REPLICA = re.compile(
    _PREFIX + rb"(Filestore \[\S+\] indexCacheBuf corrupt record|JetStream (stream|consumer) '[^']*' critical write)"
)


class LogRelay(threading.Thread):
    """Reads a server's log for the duration of ``async with``.

    Attributes:
        write_failed: Set when the disk has refused a write.
        damage: The first line about a replica that has broken without a failed write, or an empty string.
    """

    def __init__(self, pipe: IO[bytes]) -> None:
        super().__init__(name="agentbus: server log", daemon=True)
        self.write_failed = threading.Event()
        self.damage = ""
        self._pipe = pipe

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Wait for the last lines of the server, which must have exited."""
        await asyncio.to_thread(self.join, 2.0)

    def run(self) -> None:
        with self._pipe:
            for line in self._pipe:
                if _FAILED_WRITE.match(line):
                    self.write_failed.set()
                elif _BROKEN_REPLICA.match(line) and not self.write_failed.is_set():
                    self.damage = self.damage or line.decode(errors="replace").strip()
                with suppress(OSError):  # Standard error may be a file on the full disk.
                    os.write(2, line)
