"""The mount table of Linux."""

import os
import sys

from agentbus._support import _mount_table
from agentbus._support._mount_table import Mount, mounts


def test_mount_points_may_have_any_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(_mount_table, "MOUNTS", tmp_path / "mountinfo")
    assert mounts() == []
    (tmp_path / "mountinfo").write_bytes(
        b"22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"
        b"23 22 0:52 / /mnt/a\\040-\\011b\\134\xf6 rw - fuse.sshfs host:/ rw\n"
    )
    assert mounts() == [
        Mount("/", "ext4", os.makedev(8, 1)),
        Mount(os.fsdecode(b"/mnt/a -\tb\\\xf6"), "fuse.sshfs", os.makedev(0, 52)),
    ]
