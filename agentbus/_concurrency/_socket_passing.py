"""Passes sockets to a child process, at its start or later.

On Unix, the child inherits their descriptors. On Windows, a socket must be shared with a process that already exists.
The child therefore inherits a pipe, and reads the shared sockets from it.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Sequence
from typing import Any

from ._process import ChildProcess

PASSES_SOCKETS = hasattr(socket, "send_fds")
"""Whether `send_with_sockets` can pass sockets to a running process."""


def start_with_sockets(
    command: Callable[[str], Sequence[str]], sockets: Sequence[socket.socket], **options: Any
) -> ChildProcess:
    """Call `ChildProcess.start`. `command` receives the argument that the child needs for `inherited_sockets`."""
    if sys.platform == "win32":
        from contextlib import suppress

        from .._support._win32 import handle_of

        reader, writer = os.pipe()
        with open(reader, "rb"), open(writer, "w", encoding="ascii") as pipe:
            child = ChildProcess.start(command(str(handle_of(reader))), pass_fds=[handle_of(reader)], **options)
            with suppress(OSError):  # The child has already exited.
                pipe.write(" ".join(each.share(child.pid).hex() for each in sockets))
        return child
    descriptors = [each.fileno() for each in sockets]
    return ChildProcess.start(command(":".join(map(str, descriptors))), pass_fds=descriptors, **options)


def inherited_sockets(argument: str) -> list[socket.socket]:
    """In the child, return the sockets of `start_with_sockets`."""
    if sys.platform == "win32":
        from .._support._win32 import descriptor_of

        with open(descriptor_of(int(argument)), encoding="ascii") as pipe:
            return [socket.fromshare(bytes.fromhex(each)) for each in pipe.read().split()]
    return [_adopt(int(each)) for each in argument.split(":")]


def send_with_sockets(link: socket.socket, body: bytes, sockets: Sequence[socket.socket]) -> None:
    """Send a short message over a socket pair. `sockets` must be empty unless `PASSES_SOCKETS` is true."""
    if sockets:
        socket.send_fds(link, [body], [each.fileno() for each in sockets])
    else:
        link.sendall(body)


def receive_with_sockets(link: socket.socket, max_sockets: int) -> tuple[bytes, list[socket.socket]]:
    """Wait for a message of `send_with_sockets`. Its body is empty if the other end has closed."""
    if not PASSES_SOCKETS:
        return link.recv(1 << 16), []
    body, descriptors, _, _ = socket.recv_fds(link, 1 << 16, max_sockets)
    return body, [_adopt(each) for each in descriptors]


def _adopt(descriptor: int) -> socket.socket:
    os.set_inheritable(descriptor, False)
    return socket.socket(fileno=descriptor)
