"""An owner's folder, which records everything that the owner has given away.

The spent budget is the sum over these records, unless the broker has a larger total. See `SpentTotals`.

``records.jsonl`` has a header line, and then one JSON object per line. A record is flushed to disk before its answer is
sent. An incomplete last line therefore belongs to an answer that was never sent, and is removed. Any other damage stops
the owner, because the spent budget would be unknown. ``outputs/`` holds the results of programs, and ``requests/``
belongs to `RequestFiles`.
"""

from __future__ import annotations

import base64
import json
import os
import re
import secrets
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

from .._support._file_operations import (
    create_private_folder,
    open_file,
    open_locked,
    replace_file,
    sync_file,
    sync_path,
)
from ..errors import ConfigurationError, StorageFailed

RECORDS = "records.jsonl"
_HEADER = b'{"agentbus.data": 1}\n'
_FIELDS: dict[str, dict[str, type]] = {
    "statistic": {"question": str, "millionths": int, "terms": str, "answer": list},
    "overlap": {"entries": int},
    "program": {"program": str, "outcome": str},
    "output": {"id": str, "outcome": str},
}

Record = dict[str, Any]


def iso_time(seconds: float) -> str:
    """Format a time as the records have it."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")


class OwnerFolder:
    """The folder of one owner. Use it within `opened`.

    Attributes:
        lock: Hold this lock from checking a budget until the record has been appended.

    Raises:
        ConfigurationError: The folder has never been used, and `new` is false.
    """

    def __init__(self, path: str | os.PathLike[str], *, new: bool) -> None:
        if not isinstance(path, str | os.PathLike) or not os.fspath(path):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError('the folder for the budget is not named. Pass one, such as folder="state"')
        self.path = Path(path).absolute()
        self.lock = threading.RLock()
        self._new = new
        self._descriptor: int | None = None
        self._size = 0
        self._check_exists()

    def _check_exists(self) -> None:
        if not self._new and not os.path.exists(self.path / RECORDS):
            raise ConfigurationError(
                f"the folder {self.path} is missing or has no records, so the spent budget is unknown. Name the folder "
                "of the earlier runs, or pass --new (new=True) if this data has never been served"
            )

    @contextmanager
    def opened(self) -> Generator[list[Record]]:
        """Lock the folder against other owners, and yield its records. Raises `ConfigurationError`."""
        self._check_exists()
        held: int | None = None
        try:
            try:
                create_private_folder(self.path)
                if (held := open_locked(self.path / "lock")) is None:
                    raise ConfigurationError(
                        f"another owner is using the folder {self.path}. Stop that owner, or give other data its own "
                        "folder"
                    )
                records = self._open_records()
            except OSError as error:
                raise ConfigurationError(f"cannot use the folder {self.path}: {error.strerror}") from None
            yield records
        finally:
            self._close()
            if held is not None:
                os.close(held)

    def _open_records(self) -> list[Record]:
        file = self.path / RECORDS
        if not file.exists() or (self._new and not file.stat().st_size):
            replace_file(file, _HEADER)
            sync_path(self.path)
            sync_path(self.path.parent)
        content = file.read_bytes()
        records, size = _parse(content, file)
        self._descriptor = open_file(file, os.O_WRONLY | os.O_APPEND)
        os.ftruncate(self._descriptor, size)
        if not content[:size].endswith(b"\n"):
            os.write(self._descriptor, b"\n")
        sync_file(self._descriptor)  # a killed process may have left a record that is not yet on the disk
        self._size = os.fstat(self._descriptor).st_size
        self._new = False  # If the folder disappears, a restart of the agent must not begin a second budget.
        return records

    def _close(self) -> None:
        with self.lock:
            if self._descriptor is not None:
                os.close(self._descriptor)
                self._descriptor = None

    def append(self, kind: str, asker: str, now_s: float, **fields: object) -> None:
        """Write a record, and flush it to disk. Raises `StorageFailed`, after which no answer may be sent."""
        line = json.dumps({"time": iso_time(now_s), "kind": kind, "asker": asker, **fields}).encode() + b"\n"
        failure = StorageFailed("the owner cannot write to its folder, and gave no answer. Tell the owner")
        with self.lock:
            if (descriptor := self._descriptor) is None or not self._unchanged(descriptor):
                raise failure
            size = self._size + len(line)
            try:
                while line:
                    line = line[os.write(descriptor, line) :]
                sync_file(descriptor)
            except OSError as error:
                try:
                    os.ftruncate(descriptor, self._size)
                except OSError:
                    self._close()  # a further record would follow an incomplete line
                raise failure from error
            self._size = size

    def _unchanged(self, descriptor: int) -> bool:
        """Check that nobody has removed, replaced or extended the records, which would make the budget uncertain."""
        try:
            status = os.stat(self.path / RECORDS)
            return os.path.samestat(status, os.fstat(descriptor)) and status.st_size == self._size
        except OSError:
            return False

    def store_output(self, asker: str, program: str, output: bytes, failure: str) -> str:
        """Store the result of a program, and return its random id. Raises `OSError`."""
        name, folder = secrets.token_hex(8), self.path / "outputs"
        folder.mkdir(mode=0o700, exist_ok=True)
        stored = {"asker": asker, "program": program, "output": base64.b64encode(output).decode(), "failure": failure}
        replace_file(folder / f"{name}.json", json.dumps(stored).encode())
        sync_path(folder)
        return name


def read_records(folder: str | os.PathLike[str]) -> list[Record]:
    """Return the records of a folder, which may be in use. Raises `ConfigurationError`."""
    file = Path(folder, RECORDS)
    try:
        return _parse(file.read_bytes(), file)[0]
    except OSError as error:
        raise ConfigurationError(f"cannot read {file}: {error.strerror}. Name the folder of an owner") from None


def read_output(folder: str | os.PathLike[str], name: str) -> Record:
    """Return the stored result of a program. Raises `ConfigurationError`."""
    with suppress(OSError, ValueError, KeyError):
        if re.fullmatch("[0-9a-f]+", name):
            stored = json.loads(Path(folder, "outputs", f"{name}.json").read_bytes())
            return {"id": name, **stored, "output": base64.b64decode(stored["output"])}
    raise ConfigurationError(
        f"the folder {folder} has no readable output {name!r}. Use the id in the column REQUEST of agentbus approve ls"
    )


def _parse(content: bytes, file: Path) -> tuple[list[Record], int]:
    """Return the records, and the size of the file without an incomplete last line."""
    lines = content.split(b"\n")
    if lines[0].strip() != _HEADER.strip():
        raise _damaged(file, 1)
    records: list[Record] = []
    for number, line in enumerate(lines[1:], 2):
        if (record := _record(line)) is not None:
            records.append(record)
        elif number == len(lines):
            return records, len(content) - len(line)
        elif line.strip():
            raise _damaged(file, number)
    return records, len(content)


def _record(line: bytes) -> Record | None:
    try:
        record = cast("Record", json.loads(line))
        fields = {"time": str, "asker": str, **_FIELDS[record["kind"]]}
        return record if all(isinstance(record[name], kind) for name, kind in fields.items()) else None
    except ValueError, TypeError, KeyError:
        return None


def _damaged(file: Path, line: int) -> ConfigurationError:
    return ConfigurationError(
        f"{file}, line {line} is damaged, so the spent budget is unknown. Repair the line, or restore a complete copy"
    )
