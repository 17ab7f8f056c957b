"""Facts about the machine, the file system and the user that has opened a store."""

from __future__ import annotations

import os
import sys
import uuid
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from ..._support._mount_table import mounts

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
NETWORK = frozenset({
    "9p", "afpfs", "afs", "beegfs", "blobfuse", "blobfuse2", "ceph", "ceph-fuse", "cifs", "davfs", "gcsfuse", "gfs2",
    "glusterfs", "gpfs", "juicefs", "lustre", "mountpoint-s3", "nfs", "nfs4", "ocfs2", "panfs", "rclone", "s3fs",
    "smb3", "smbfs", "sshfs", "webdav", "wekafs",
})  # fmt: skip
"""Types of file systems that several machines can mount at once."""


def boot_id() -> str:
    """Identifies the running kernel, which containers share. Empty if the system has no such id."""
    return _text(BOOT_ID)


def machine() -> str:
    """A tag that is equal for all processes that can share memory."""
    return _digest(boot_id() or os.uname().nodename)


def location(folder: Path) -> tuple[str, str]:
    """Two digests that distinguish a folder from its copies, even in a copied disk image.

    The first digest is exact, but changes when the machine restarts. The second digest survives a restart, and relies
    on the network adapters, because an image may include the host name and the machine id.
    """
    status, boot = folder.stat(), boot_id()
    if sys.platform == "linux":
        adapters = sorted(_text(device.with_name("address")) for device in Path("/sys/class/net").glob("*/device"))
    else:
        adapters = [str(uuid.getnode())]
    names = _text(Path("/etc/machine-id")), _text(Path("/sys/class/dmi/id/product_uuid")), os.uname().nodename
    lasting = _digest(adapters or boot, names, status.st_ino)
    return f"{_digest(boot)}:{_digest(status.st_dev, status.st_ino) if boot else lasting}", lasting


def is_same_location(before: tuple[str, str], now: tuple[str, str]) -> bool:
    """Whether two results of `location` belong to one folder."""
    restarted = before[0].partition(":")[0] != now[0].partition(":")[0]
    return before[1] == now[1] if restarted else before[0] == now[0]


def network_file_system(folder: Path) -> str:
    """The type of the folder's file system if it is a network file system; otherwise an empty string."""
    path = folder.resolve()
    below = [(len(point), order, kind) for order, (point, kind, _) in enumerate(mounts()) if path.is_relative_to(point)]
    kind = max(below)[2].removeprefix("fuse.") if below else ""
    return kind if kind in NETWORK else ""


def why_read_only(folder: Path) -> str:
    """Why this process must not change an existing store; an empty string if it may.

    This is decided before any file is created. Files that a second user left behind would lock the owner out.
    """
    if not (folder / "segments").exists():
        return ""
    if os.statvfs(folder).f_flag & os.ST_RDONLY:
        return "it is on a read-only mount"
    for path in (folder, folder / "segments", folder / "index.db", folder / "lock"):
        if path.exists() and not os.access(path, os.W_OK, effective_ids=True):
            return f"this user may not write to {path}"
    return ""


def give_to_owner(path: Path, segments: Path) -> None:
    """When root has created a file in another user's store, make that user its owner."""
    if os.geteuid() == 0:
        with suppress(OSError):
            if (owner := segments.stat()).st_uid:
                os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def free_space(folder: Path) -> tuple[int, int]:
    """The bytes that this process can still write to a folder's disk, and the size of that disk."""
    status = os.statvfs(folder)
    if not status.f_blocks:  # some file systems in user space report nothing
        return sys.maxsize, sys.maxsize
    return (status.f_bavail if os.geteuid() else status.f_bfree) * status.f_frsize, status.f_blocks * status.f_frsize


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def _digest(*values: object) -> str:
    return blake2b(repr(values).encode(), digest_size=8).hexdigest()


def protect_index(folder: Path) -> None:
    """Let only those users read the index, with its file names, who may also read the store's data."""
    readers = (folder / "segments").stat().st_mode & 0o077
    for path in folder.glob("index.db*"):  # SQLite gives its further files the mode of the database.
        with suppress(FileNotFoundError, PermissionError):  # In a shared store, only a file's owner can change it.
            mode = path.stat().st_mode & 0o777
            if mode & 0o077 & ~readers:
                path.chmod(mode & (0o700 | readers))
