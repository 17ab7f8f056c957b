"""Decides when a server's disk counts as full. The embedded server's guardian imports this, so keep it light."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

FULL_BYTES, ENOUGH_BYTES = 1 << 20, 32 << 20
"""A disk counts as full below the first amount of free space, until the second amount is free."""


def disk_usage(folder: Path) -> tuple[int, int, int]:
    """Return the total, the used and the free bytes of a folder's disk. The folder need not exist."""
    usage = shutil.disk_usage(next(each for each in (folder, *folder.parents) if each.exists()))
    return usage.total, usage.used, usage.free


def free_bytes(folder: Path) -> int:
    """Return the space that this process can use on a folder's disk."""
    total, used, free = disk_usage(folder)
    return total - used if os.name == "posix" and os.geteuid() == 0 else free


def is_full(folder: Path, *, was_full: bool) -> bool:
    """Return whether a folder's disk counts as full."""
    return free_bytes(folder) < (ENOUGH_BYTES if was_full else FULL_BYTES)
