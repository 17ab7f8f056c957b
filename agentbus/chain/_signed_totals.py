"""The seller's folder with a record and the newest signed total of each tab.

A tab has a record from before the buyer locks coins until its settlement is final. From its acceptance on, the process
that serves the tab holds a lock file. A tab whose lock is free has lost its process, so any process of the seller may
take totals for it, and settle it. A total that an earlier release has stored has no record, and is settled at once.
"""

from __future__ import annotations

import json
import os
import re
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from .._support._file_operations import open_locked, replace_file, sync_path, unlock
from ..errors import ChainFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class TabRecord:
    """A tab that the seller has offered. Times are in seconds since 1970.

    Attributes:
        wei: The most that the buyer may sign. It is 0 until the seller has accepted the tab.
        until: The end of work on an accepted tab.
        closed: Whether the rest may be released. No higher total is acknowledged after that.
        settled: When the chain showed the tab as settled, or 0.
    """

    id: str
    buyer: str
    seller: str
    payer: str
    created: float
    wei: int = 0
    until: float = 0.0
    closed: bool = False
    settled: float = 0.0


class SignedTotals:
    """The files of one seller for one contract. The methods raise `OSError`."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(probe := folder / f".{os.urandom(8).hex()}", b"", sync=False)  # fails in a read-only folder
        probe.unlink()
        self._folder = folder
        self._locks: dict[bytes, int] = {}
        self._newest: dict[bytes, tuple[int, bytes]] = {}  # The totals that are not on the disk, which may be full.
        self._closed: set[bytes] = set()  # The tabs that were closed, even if the disk has refused that.

    def unclaimed(self) -> list[bytes]:
        """Return the names of the tabs that this object has not claimed."""
        stems = {
            path.stem for path in self._folder.iterdir() if re.fullmatch(r"[0-9a-f]{64}\.(lock|json|tab)", path.name)
        }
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
        self._newest.pop(name, None)

    def is_saved(self, name: bytes) -> bool:
        return name not in self._newest

    def write_record(self, name: bytes, record: TabRecord) -> None:
        if record.closed:
            self._closed.add(name)
        replace_file(self._path(name, "tab"), json.dumps(asdict(record)).encode())
        sync_path(self._folder)

    def record(self, name: bytes) -> TabRecord | None:
        """Return a tab's record, or None if it is missing or damaged."""
        try:
            record = TabRecord(**json.loads(self._path(name, "tab").read_bytes()))
        except FileNotFoundError, ValueError, TypeError:
            return None
        return replace(record, closed=True) if name in self._closed else record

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
        except ValueError, TypeError, KeyError:
            pass
        raise ChainFailed(f"{path} is damaged. Restore the file, or delete it to give the tab's coins back")

    def remove(self, name: bytes) -> None:
        self._newest.pop(name, None)
        self._closed.discard(name)
        for suffix in ("tab", "json", "lock"):
            self._path(name, suffix).unlink(missing_ok=True)

    def _path(self, name: bytes, suffix: str) -> Path:
        return self._folder / f"{name.hex()}.{suffix}"
