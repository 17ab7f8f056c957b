"""Find out how the nodes that ran a program before this node have ended.

A restarted program gets a new node name, so the history alone cannot tell a successor from one more copy. The
operating system can. Each node locks a small file, its slot, and writes its program and its name into it. When it
stops, it adds its epoch, and it empties the file once the history has stored the stop. An unlocked file with a name
therefore belongs to a process that has died, or, with an epoch, to a stop that the history may have missed.

A node reports these names when it starts, and takes over one of their slots. The files are reused, so their number
does not grow with the number of starts.
"""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import suppress
from pathlib import Path

from ..._support._file_operations import create_private_folder, open_locked
from ..._support._state_folders import state_home
from ...errors import ConfigurationError

MAX_SLOTS = 1024
"""When there are this many files, a node takes over the slot of another program's killed node."""
MAX_KILLED = 50
"""The number of names that a node reports."""
_MAX_BYTES = 1024


class NodeSlot:
    """The slot of one node. If the folder cannot be written, the node has no slot and finds no killed nodes.

    Args:
        program: JSON values that are equal for all copies of a program on this host.

    Attributes:
        killed: The program's nodes that had died before this node started.
        stopped: The epoch of each node of the program whose orderly stop the history may lack, by name.
    """

    def __init__(self, node: str, program: object) -> None:
        self.killed: list[str] = []
        self.stopped: dict[str, int] = {}
        self._program = hashlib.sha256(json.dumps(program).encode()).hexdigest()[:32]
        self._descriptor: int | None = None
        with suppress(OSError, ConfigurationError):
            self._take(state_home() / "nodes", node)

    def _take(self, folder: Path, node: str) -> None:
        create_private_folder(folder)
        programs = {path: _read(path)[0] for path in sorted(folder.iterdir())}
        for path in (path for path, program in programs.items() if program == self._program):
            if len(self.killed) + len(self.stopped) < MAX_KILLED:
                self._check(path)
        empty = [path for path, program in programs.items() if not program]
        new = (folder / f"{number:04}" for number in range(len(programs), MAX_SLOTS))
        for paths in (empty, new, programs):
            for path in paths:
                if self._descriptor is not None:
                    break
                self._descriptor = _lock(path)
        if self._descriptor is not None:
            os.ftruncate(self._descriptor, 0)
            os.lseek(self._descriptor, 0, os.SEEK_SET)
            os.write(self._descriptor, f"{self._program} {node}".encode())

    def _check(self, path: Path) -> None:
        """Note the node of a slot if that node has ended, and keep the first such slot."""
        if (descriptor := _lock(path)) is None:
            return
        program, node = _parse(os.read(descriptor, _MAX_BYTES))  # The slot may have changed before it was locked.
        name, _, epoch = node.partition(" ")
        if program == self._program and epoch.isdecimal():
            self.stopped[name] = int(epoch)
        elif program == self._program:
            self.killed.append(name)
        if program == self._program and self._descriptor is None:
            self._descriptor = descriptor
        else:
            os.close(descriptor)

    def note_stop(self, epoch: int) -> None:
        """Record that the node has stopped in an orderly way. Call this at most once."""
        if self._descriptor is not None:
            with suppress(OSError):
                os.write(self._descriptor, f" {epoch}".encode())

    def release(self, *, stopped: bool) -> None:
        """Unlock the slot. Unless the history shows that the node has `stopped`, its name stays for a successor."""
        if self._descriptor is None:
            return
        if stopped:
            with suppress(OSError):
                os.ftruncate(self._descriptor, 0)
        os.close(self._descriptor)
        self._descriptor = None


def _lock(path: Path) -> int | None:
    """Lock a slot if it is free. A file that cannot be opened counts as taken."""
    with suppress(OSError):
        return open_locked(path)
    return None


def _read(path: Path) -> tuple[str, str]:
    with suppress(OSError), path.open("rb") as file:
        return _parse(file.read(_MAX_BYTES))
    return "", ""


def _parse(content: bytes) -> tuple[str, str]:
    program, _, node = content.decode(errors="replace").partition(" ")
    return program, node
