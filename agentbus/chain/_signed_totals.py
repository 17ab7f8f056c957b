"""The seller's folder with the newest signed total of each tab.

A tab has a lock file from its acceptance until its settlement. The process that serves the tab holds the lock. A tab
whose lock is free was left by a crash or by a failed settlement, so any process of the seller may settle it.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from .._file_operations import open_locked, replace_file, sync_path, unlock
from ..errors import ChainFailed


class SignedTotals:
    """The files of one seller for one contract. The methods raise `OSError`."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(probe := folder / f".{os.urandom(8).hex()}", b"", sync=False)  # fails in a read-only folder
        probe.unlink()
        self._folder = folder
        self._locks: dict[bytes, int] = {}
        self._newest: dict[bytes, tuple[int, bytes]] = {}  # The disk may be full.

    @property
    def claimed(self) -> int:
        """The number of tabs that this object has claimed."""
        return len(self._locks)

    def unclaimed(self) -> list[bytes]:
        """Return the names of the tabs that this object has not claimed."""
        stems = {path.stem for path in self._folder.iterdir() if re.fullmatch(r"[0-9a-f]{64}\.(lock|json)", path.name)}
        return sorted({bytes.fromhex(stem) for stem in stems} - self._locks.keys())

    def claim(self, name: bytes) -> bool:
        """Lock a tab. Returns False if the tab is already locked."""
        descriptor = open_locked(self._path(name, "lock"))
        if descriptor is not None:
            self._locks[name] = descriptor
        return descriptor is not None

    def unclaim(self, name: bytes) -> None:
        descriptor = self._locks.pop(name)
        unlock(descriptor)
        os.close(descriptor)

    def write(self, name: bytes, total: int, signature: bytes) -> None:
        self._newest[name] = total, signature
        replace_file(self._path(name, "json"), json.dumps({"wei": total, "signature": signature.hex()}).encode())
        sync_path(self._folder)

    def read(self, name: bytes) -> tuple[int, bytes]:
        """Return a tab's total in wei and its signature. The total is 0 before the first payment."""
        if name in self._newest:
            return self._newest[name]
        path = self._path(name, "json")
        try:
            stored = json.loads(path.read_bytes())
            if len(signature := bytes.fromhex(stored["signature"])) == 65:
                return int(stored["wei"]), signature
        except FileNotFoundError:
            return 0, b""
        except (ValueError, TypeError, KeyError):
            pass
        raise ChainFailed(f"{path} is damaged. Restore the file, or delete it to give the tab's coins back")

    def remove(self, name: bytes) -> None:
        self._newest.pop(name, None)
        self._path(name, "json").unlink(missing_ok=True)
        self._path(name, "lock").unlink(missing_ok=True)

    def _path(self, name: bytes, suffix: str) -> Path:
        return self._folder / f"{name.hex()}.{suffix}"
