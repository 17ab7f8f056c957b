"""A child's connection to its parent. See `_child_process` for the other end.

A parent that is killed cannot stop its children. A thread of each child therefore reads the socket, and ends the
process when the socket closes. This works even if a handler blocks the event loop.
"""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from agentbus._concurrency._platform import exit_within
from agentbus._concurrency._socket_passing import inherited_sockets, receive_with_sockets
from agentbus.errors import Closed
from agentbus.runtime._lifecycle._lifecycle_hooks import time_for_last_saves_s

ORPHAN_S = 3.0
"""Seconds beyond the drain time after which a child without a parent is killed, unless it is saving a checkpoint."""
MAX_SOCKETS = 32


class ParentLink:
    """Sends messages to the parent, and stops this process when the parent has ended.

    Args:
        option: The value of ``--parent``, which is ``ROLE:SOCKETS``.
        drain_s: How long running handlers may continue after a stop.

    Attributes:
        role: ``worker`` or ``reloaded``.
        on_message: Called in the reading thread with each message of the parent.
    """

    def __init__(self, option: str, drain_s: float) -> None:
        self.role, _, sockets = option.partition(":")
        self.on_message: Callable[[dict[str, Any]], None] = lambda _: None
        self._lines, self._replies = inherited_sockets(sockets)
        self._drain_s = drain_s
        self._sending = threading.Lock()
        threading.Thread(target=self._read, name="agentbus: parent", daemon=True).start()

    def send(self, **message: Any) -> None:
        """Send a message, unless the parent has ended. Any thread may call this."""
        with self._sending, suppress(OSError):
            self._lines.sendall(json.dumps(message).encode() + b"\n")

    def call(self, **message: Any) -> tuple[dict[str, Any], list[socket.socket]]:
        """Send a message, and block until the parent has replied. Raises `Closed` if the parent is stopping."""
        self.send(**message)
        with suppress(OSError):
            body, sockets = receive_with_sockets(self._replies, MAX_SOCKETS)
            if body:
                return json.loads(body), sockets
        raise Closed("the parent process is stopping")

    def _read(self) -> None:
        with suppress(OSError, ValueError), self._lines.makefile("rb") as lines:
            for line in lines:
                self.on_message(json.loads(line))
        exit_within(self._drain_s + ORPHAN_S, time_for_last_saves_s)
