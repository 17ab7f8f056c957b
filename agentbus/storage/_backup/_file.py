"""Writes and reads backup files.

A file consists of `MAGIC`, records, and the SHA-256 of all bytes before it. A record has a kind, a length and a body::

    O   the `BackupOrigin` as JSON; the first record
    S   a stream's configuration and state as JSON; it is followed by the stream's C and M records
    C   a chunk of the stream's snapshot
    M   a `SavedMessage`, which was stored while the snapshot was taken: one line of JSON, and then the payload
    L   the name of an earlier stream, to which the following M records belong
    T   a stream's name and its `StreamEnd` as JSON
    P   a stream's name and the positions of its durable consumers as JSON
    W   a warning about damage, which a restore repeats
    E   the servers' time at the end of the backup; the last record

Version 2 has no L and T records. Version 1 has no P and W records either, and its snapshots contain the consumers.
"""

from __future__ import annotations

import glob
import hashlib
import json
import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Any, BinaryIO, NamedTuple

from ..._support._file_operations import lock, open_file, sync_file, sync_path
from ...errors import ConfigurationError, StorageFailed

MAGIC = b"agentbus backup 3\n"
_READABLE = (b"agentbus backup 1\n", b"agentbus backup 2\n", MAGIC)
_HEAD = Struct(">cI")
_DIGEST_BYTES = 32
_BLOCK = 1 << 20


class DamagedData(StorageFailed):
    """A backup file was written to its end, but it may lack messages that a restore needs."""


class BackupOrigin(NamedTuple):
    """Where a backup was taken.

    Attributes:
        account: The public key of the realm's account. It is empty for a realm without identities.
        domain: The JetStream domain. It is empty for a realm without sites.
    """

    realm: str
    account: str
    domain: str
    server_version: str
    clustered: bool


class SavedMessage(NamedTuple):
    """A stored message, with the headers of the broker."""

    sequence: int
    time_s: float
    subject: str
    headers: dict[str, str]
    body: bytes


class StreamEnd(NamedTuple):
    """Where a stream ended at the moment of the backup. A restore deletes the later messages of its snapshot.

    Attributes:
        sequence: All messages up to this sequence number stay.
        in_outbox: The end of the outbox, if the stream copies one. A restore then deletes only the later messages
            copied from beyond this end, because the stream's other sources are not rolled back.
    """

    sequence: int
    in_outbox: int | None = None


@dataclass(frozen=True, slots=True)
class SavedStream:
    """A stream in a backup file. Its records start at `offset`."""

    config: dict[str, Any]
    state: dict[str, Any]
    offset: int

    @property
    def name(self) -> str:
        return self.config["name"]


class BackupWriter:
    """Appends records to a new file."""

    def __init__(self, file: BinaryIO, origin: BackupOrigin) -> None:
        self._file, self._hash = file, hashlib.sha256(MAGIC)
        self._stream = ""  # the stream to which an M record would belong, if that is known
        file.write(MAGIC)
        self._record(b"O", json.dumps(origin._asdict()).encode())

    @contextmanager
    def all_or_nothing(self) -> Generator[None]:
        """Remove the records of the block if it fails."""
        offset, digest = self._file.tell(), self._hash.copy()
        try:
            yield
        except Exception:
            self._hash = digest
            self._stream = ""
            self._file.seek(offset)
            self._file.truncate()
            raise

    def stream(self, config: dict[str, Any], state: dict[str, Any]) -> None:
        self._record(b"S", json.dumps([config, state]).encode())
        self._stream = config["name"]

    def chunk(self, chunk: bytes) -> None:
        self._record(b"C", chunk)

    def change(self, stream: str, change: SavedMessage) -> None:
        if stream != self._stream:
            self._record(b"L", stream.encode())
            self._stream = stream
        self._record(b"M", b"%b\n%b" % (json.dumps(change[:-1]).encode(), change.body))

    def consumers(self, stream: str, consumers: list[dict[str, Any]]) -> None:
        self._record(b"P", json.dumps([stream, consumers]).encode())

    def end(self, stream: str, end: StreamEnd) -> None:
        self._record(b"T", json.dumps([stream, *end]).encode())

    def warning(self, text: str) -> None:
        self._record(b"W", text.encode())

    def finish(self, ended_s: float) -> None:
        self._record(b"E", json.dumps(ended_s).encode())
        self._file.write(self._hash.digest())

    def _record(self, kind: bytes, body: bytes) -> None:
        for part in (_HEAD.pack(kind, len(body)), body):
            self._hash.update(part)
            self._file.write(part)


@contextmanager
def atomic_file(path: Path) -> Generator[BinaryIO]:
    """Yield a file of mode 0600, which replaces `path` if the block succeeds. Raises `ConfigurationError`.

    After `DamagedData`, the file is kept as ``PATH.incomplete``. It may be the best copy that is left, but it must not
    replace a good backup.
    """
    if path.exists() and not path.is_file():
        raise ConfigurationError(f"{path} is not a regular file. Give the name of the backup file.")
    path, temporary = path.resolve(), ""
    try:
        _remove_abandoned(path)
        temporary = str(path.with_name(f".{path.name}.{os.urandom(6).hex()}.partial"))
        descriptor = open_file(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        with open(descriptor, "wb") as file:
            lock(descriptor)
            try:
                yield file
            except DamagedData as error:
                incomplete = path.with_name(f"{path.name}.incomplete")
                _move_into_place(file, temporary, incomplete)
                raise DamagedData(f"{error} The readable data is in {incomplete}, and {path} is unchanged.") from None
            _move_into_place(file, temporary, path)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}. Choose another folder.") from None
    finally:
        with suppress(OSError):
            os.unlink(temporary)


def _move_into_place(file: BinaryIO, temporary: str, path: Path) -> None:
    file.flush()
    sync_file(file.fileno())
    os.replace(temporary, path)
    sync_path(path.parent)


def _remove_abandoned(path: Path) -> None:
    """Delete the temporary files of killed backups to this path. A running backup holds a lock on its file."""
    for partial in path.parent.glob(f".{glob.escape(path.name)}.*.partial"):
        with suppress(OSError), open(partial, "rb", opener=open_file) as file:
            if lock(file.fileno()):
                partial.unlink()


class BackupReader:
    """A backup file whose checksum has been verified.

    Attributes:
        id: The checksum, which identifies the backup.
        ended_s: The servers' time at the end of the backup.
        ends: The ends of the streams whose snapshots were taken after the moment of the backup.
        consumers: The durable consumers by stream. A stream without an entry keeps the consumers of its snapshot.
        warnings: The signs of damage that the backup has reported.
    """

    def __init__(self, file: BinaryIO, path: Path) -> None:
        self._file = file
        self._end = os.fstat(file.fileno()).st_size - _DIGEST_BYTES
        if (magic := file.read(len(MAGIC))) not in _READABLE:
            raise ConfigurationError(
                f"{path} is not a backup that this release can read. Give a file from `agentbus backup`."
            )
        digest = hashlib.sha256(magic)
        for offset in range(len(MAGIC), self._end, _BLOCK):
            digest.update(file.read(min(_BLOCK, self._end - offset)))
        if file.read() != digest.digest():
            raise ConfigurationError(f"{path} is damaged or incomplete. Copy it again, or use another backup.")
        self.id = digest.hexdigest()
        self.streams: list[SavedStream] = []
        self.consumers: dict[str, list[dict[str, Any]]] = {}
        self.warnings: list[str] = []
        self.ends: dict[str, StreamEnd] = {}
        self._change_offsets: dict[str, list[int]] = {}  # where each series of a stream's M records starts
        for kind, body in self._records(len(MAGIC), b"OSLTPWE"):
            if kind == b"O":
                self.origin = BackupOrigin(**json.loads(body))
            elif kind == b"S":
                config, state = json.loads(body)
                self.streams.append(SavedStream(config, state, file.tell()))
                self._change_offsets[config["name"]] = [file.tell()]
            elif kind == b"L":
                self._change_offsets[body.decode()].append(file.tell())
            elif kind == b"T":
                name, *end = json.loads(body)
                self.ends[name] = StreamEnd(*end)
            elif kind == b"P":
                name, consumers = json.loads(body)
                self.consumers[name] = consumers
            elif kind == b"W":
                self.warnings.append(body.decode())
            else:
                self.ended_s: float = json.loads(body)

    def chunks(self, stream: SavedStream) -> Iterator[bytes]:
        return (body for _, body in self._records(stream.offset, b"C", until=b"S"))

    def changes(self, stream: SavedStream) -> Iterator[SavedMessage]:
        for offset in self._change_offsets[stream.name]:
            for _, record in self._records(offset, b"M", until=b"SL"):
                head, _, body = record.partition(b"\n")
                sequence, time_s, subject, headers = json.loads(head)
                yield SavedMessage(sequence, time_s, subject, headers, body)

    def _records(self, offset: int, kinds: bytes, until: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        while offset < self._end:
            self._file.seek(offset)
            kind, size = _HEAD.unpack(self._file.read(_HEAD.size))
            if kind in until:
                return
            offset += _HEAD.size + size
            if kind in kinds:
                yield kind, self._file.read(size)


@contextmanager
def open_backup(path: Path) -> Generator[BackupReader]:
    """Open and verify a backup file. Raises `ConfigurationError`."""
    if not path.is_file():
        raise ConfigurationError(f"{path} is not a file. Give a file from `agentbus backup`.")
    try:
        with path.open("rb") as file:
            yield BackupReader(file, path)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from None
