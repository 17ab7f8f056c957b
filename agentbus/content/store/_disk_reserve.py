"""Disk space that is kept back. SQLite writes before it deletes, so on a full disk nothing could be removed."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from ...errors import ContentStoreFull
from ._host import give_to_owner

SIZE = 8 << 20
"""Bytes. The limit of the store does not count them."""

Result = TypeVar("Result")


class Reserve:
    """A file that is deleted when its space is needed, and made again afterwards."""

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        self._path = path
        if not read_only:
            self._hold()

    def _hold(self, size: int = SIZE) -> None:
        """Grows the file to `size` bytes if the disk has room for them."""
        before = 0
        try:
            before = self._path.stat().st_size if self._path.exists() else 0
            if before >= size:
                return
            with self._path.open("ab") as file:
                give_to_owner(self._path, self._path.with_name("segments"))
                if allocate := getattr(os, "posix_fallocate", None):  # macOS has none
                    allocate(file.fileno(), 0, size)
                else:
                    file.write(bytes(size - before))
        except OSError:
            with suppress(OSError):
                if before:
                    os.truncate(self._path, before)
                else:
                    self._path.unlink()

    def lend(self, remove: Callable[[], Result]) -> Result:
        """Runs `remove`, and if the disk is full, once more with the space of the reserve. Raises what it raises."""
        try:
            return remove()
        except ContentStoreFull:
            if not self._path.exists():
                raise
            self._path.unlink(missing_ok=True)
            try:
                return remove()
            finally:
                for eighths in range(1, 9):  # keep what fits, or the program that filled the disk takes it all
                    self._hold(SIZE * eighths // 8)
