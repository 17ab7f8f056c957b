"""List the mounted file systems.

Reference: proc_pid_mountinfo(5).
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

MOUNTS = Path("/proc/self/mountinfo")
_ESCAPE = re.compile(rb"\\([0-3][0-7]{2})")
"""Matches the octal escape of a space, a tab, a line break or a backslash."""


class Mount(NamedTuple):
    """A mount point, the type of its file system, and on Linux the number of its device."""

    point: str
    kind: str
    device: int | None = None


def mounts() -> list[Mount]:
    """Return the file systems in the order in which they were mounted, or nothing if the system does not list them."""
    try:
        if sys.platform == "linux":
            return [_parse(line) for line in MOUNTS.read_bytes().split(b"\n") if line]
        listing = subprocess.run(["/sbin/mount"], capture_output=True, timeout=5, check=False).stdout
    except OSError, subprocess.TimeoutExpired:
        return []
    return [Mount(point, kind) for point, kind in re.findall(r" on (.+) \((\w+)", os.fsdecode(listing))]


def _parse(line: bytes) -> Mount:
    mount, _, about = line.partition(b" - ")
    _, _, device, _, point, *_ = mount.split(b" ")
    point = _ESCAPE.sub(lambda escape: bytes([int(escape[1], 8)]), point)
    major, minor = map(int, device.split(b":"))
    return Mount(os.fsdecode(point), os.fsdecode(about.partition(b" ")[0]), os.makedev(major, minor))
