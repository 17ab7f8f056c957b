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

    def _hold(self) -> None:
        try:
            if self._path.exists() and self._path.stat().st_size == SIZE:
                return
            with self._path.open("wb") as file:
                give_to_owner(self._path, self._path.with_name("segments"))
                if allocate := getattr(os, "posix_fallocate", None):  # macOS has none
                    allocate(file.fileno(), 0, SIZE)
                else:
                    file.write(bytes(SIZE))
        except OSError:  # then there is none, and what is full stays so
            with suppress(OSError):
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
                self._hold()
