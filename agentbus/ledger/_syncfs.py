"""One sync for all files of a file system: Linux's `syncfs`, which Python has no name for.

A log that takes 50,000 records a second fills some 200 bundles and as many tiles between two checkpoints. One `syncfs`
syncs them in a fraction of the time of an `fsync` for each, and with hardly any processor time. It also waits for what
other programs have written to the file system.

Reference: syncfs(2): before Linux 5.8 it does not tell what failed to reach the disk.
"""

from __future__ import annotations

import ctypes
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path

TOLD_SINCE = (5, 8)
TRUSTED = frozenset({"ext4", "xfs"})
"""File systems whose `syncfs` does what `fsync` of each file does. One in user space need not be told of it at all."""
MOUNTS = Path("/proc/self/mountinfo")


def syncing_all(folder: Path) -> Callable[[int], None] | None:
    """Returns a function that syncs the file system of a folder, given an open file of it. The function raises
    `OSError` for all writes that have failed since the file was opened. Returns None if that is not possible; sync each
    file then."""
    if sys.platform != "linux" or _kernel() < TOLD_SINCE or _kind(folder) not in TRUSTED:
        return None
    try:
        syncfs = ctypes.CDLL(None, use_errno=True).syncfs
    except (OSError, AttributeError):
        return None
    syncfs.argtypes, syncfs.restype = [ctypes.c_int], ctypes.c_int

    def sync(descriptor: int) -> None:
        if syncfs(descriptor):
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    return sync


def _kernel() -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", os.uname().release)
    return (int(match[1]), int(match[2])) if match else (0, 0)


def _kind(folder: Path) -> str:
    """The file system's name; empty when it isn't listed under the device's number."""
    device = os.stat(folder).st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    try:
        lines = MOUNTS.read_text(errors="replace").splitlines()
    except OSError:
        return ""
    for mount, _, about in (line.partition(" - ") for line in lines):
        if mount.split(" ")[2:3] == [number]:
            return about.partition(" ")[0]
    return ""
