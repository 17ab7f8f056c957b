"""The SQLite connections to one index: a writer and a pool of readers.

No connection may cross a fork. SQLite records per process which file locks it holds, and a child inherits that record
without the locks. Even a new connection of the child would then run unlocked, and the parent would delete the log that
the child is writing. So a fork waits for running statements and closes all connections, which reopen on demand.

Reference: https://www.sqlite.org/howtocorrupt.html, section "Carrying an open database connection across a fork()"
"""

from __future__ import annotations

import os
from pathlib import Path
from threading import Condition, Lock
from typing import TYPE_CHECKING
from weakref import WeakSet

from ...errors import Closed, ContentFailed

if TYPE_CHECKING:
    from sqlite3 import Connection

WAIT_S = 120.0
"""Seconds that a process waits for the transactions of other processes."""
LOG_PAGES = 8192
"""The number of 4 KiB pages in the write-ahead log before a checkpoint. A larger log writes fewer pages twice."""
CACHE_KIB = 64 << 10
"""The page cache of the writing connection. Commits and collections traverse the digest index, which has 25 MB per
million blocks. Pages that do not fit are read from the file each time.
"""
INHERITED = "this content store was opened by the parent process. Start a new node in each forked process"


class IndexConnections:
    """Opens connections on demand. Any thread may use it.

    Args:
        path: the index file.
        read_only: never create or change a file.

    Attributes:
        writing: the lock that the user of `writer` holds.
        inherited: whether this process is a fork of the process that made this object.
    """

    def __init__(self, path: Path, *, read_only: bool) -> None:
        self._path = path
        self._read_only = read_only
        self.writing = Lock()
        self.inherited = self.closed = False
        self._writer: Connection | None = None
        self._state = Condition(Lock())  # Protects the attributes below.
        self._idle: list[Connection] = []
        self._lent: dict[Connection, object] = {}
        self._version: object = None
        self._paused = False
        with _registry:
            _all.add(self)

    def check(self) -> None:
        """Raise an error if no connection may be opened."""
        if self.inherited:
            raise Closed(INHERITED)
        if self.closed:
            raise ContentFailed(f"the content store {self._path.parent} was closed. Open it again")

    def writer(self) -> Connection:
        """The connection for transactions. The caller holds `writing`."""
        if self._writer is None:
            self.check()
            self._writer = self._connect()
            self._writer.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        return self._writer

    def take(self) -> Connection:
        """A connection for queries, until `give`. A thread takes only one at a time."""
        with self._state:
            while self._paused:
                self._state.wait()
            if self._read_only and (version := self._files()) != self._version:
                self._version = version  # the owner has written through another mount
                self._close_idle()
            if self._idle:
                db = self._idle.pop()
            else:
                self.check()
                db = self._connect()
            self._lent[db] = self._version
            return db

    def give(self, db: Connection) -> None:
        """Return a connection to the pool."""
        with self._state:
            if self._lent.pop(db) != self._version or self.closed:
                db.close()
            else:
                self._idle.append(db)
            if self._paused:
                self._state.notify_all()

    def close(self) -> None:
        """Close all connections. Those in use are closed when they are returned."""
        with self.writing, self._state:
            self.closed = True
            self._disconnect()

    def _connect(self) -> Connection:
        import sqlite3  # Some builds of Python lack this module, and must still run nodes without content.

        options = self._read_only_options() if self._read_only else "mode=rwc"
        uri = f"{self._path.absolute().as_uri()}?{options}"
        db = sqlite3.connect(uri, uri=True, timeout=WAIT_S, isolation_level=None, check_same_thread=False)
        try:
            if "unix-none" in options:
                db.execute("PRAGMA locking_mode = EXCLUSIVE")  # keeps the log's index in memory
            db.execute("PRAGMA synchronous = FULL")
            db.execute("PRAGMA fullfsync = 1")
            db.execute(f"PRAGMA wal_autocheckpoint = {LOG_PAGES}")
            db.execute(f"PRAGMA journal_size_limit = {LOG_PAGES * 4096}")
        except BaseException:
            db.close()
            raise
        return db

    def _read_only_options(self) -> str:
        """Plain ``mode=ro`` creates the log and its index if they are missing, or fails if it cannot."""
        if not os.path.exists(f"{self._path}-wal"):
            return "immutable=1"
        return "mode=ro" if os.path.exists(f"{self._path}-shm") else "mode=ro&vfs=unix-none"

    def _files(self) -> object:
        """A value that changes when a connection without locks becomes outdated."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, self._read_only_options()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _disconnect(self) -> None:
        self._close_idle()
        if self._writer is not None:
            self._writer.close()
            self._writer = None

    def pause(self) -> None:
        """Wait until no connection is in use, and close them all."""
        self.writing.acquire()  # first, because a transaction may need a reader
        with self._state:
            self._paused = True
            self._state.wait_for(lambda: not self._lent)
            self._disconnect()

    def resume(self) -> None:
        """End a pause in the parent."""
        with self._state:
            self._paused = False
            self._state.notify_all()
        self.writing.release()

    def disown(self) -> None:
        """End a pause in the child, where every further use fails."""
        self.inherited, self._paused = True, False
        self.writing, self._state = Lock(), Condition(Lock())


_all: WeakSet[IndexConnections] = WeakSet()
_registry = Lock()


def _before_fork() -> None:
    _registry.acquire()
    for connections in _all:
        connections.pause()


def _after_fork_in_parent() -> None:
    for connections in _all:
        connections.resume()
    _registry.release()


def _after_fork_in_child() -> None:
    for connections in _all:
        connections.disown()
    _all.clear()
    _registry.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
