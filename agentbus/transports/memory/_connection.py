"""The in-memory broker's end of a connection, and the observer that receives the broker's events.

The bytes that are queued for a connection are counted in each direction, and never exceed the broker's limit. Further
messages are dropped and counted. Only the broker can mark a disconnected connection as connected again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from .._interface import Headers

BROKER = "broker"
"""The member name that refers to the broker itself in fault rules."""


MESSAGE_BYTES = 64
"""The bytes that a queued message counts in addition to its body and headers."""


def header_bytes(headers: Headers) -> int:
    """Return the size of headers in the NATS protocol: a version line, one line per header, and an empty line."""
    return 12 + sum(len(name.encode()) + len(value.encode()) + 4 for name, value in headers.items())


class Observer(Protocol):
    """Receives every event of a broker, in order. It must not raise."""

    def __call__(self, kind: str, source: str, target: str, subject: str, body: bytes, reason: str) -> None:
        """Handle one event.

        Args:
            kind: For messages, ``send``, ``deliver``, ``drop``, ``store``, ``job`` or ``settle``. For changes to the
                broker or its network, ``link``, ``partition``, ``heal``, ``freeze``, ``thaw``, ``crash``, ``stop``,
                ``start``, ``connect`` or ``close``.
            source: The name of a connection, or ``broker``.
            target: Like `source`. It is empty for a send, whose targets are not known yet.
            subject: The subject of the message.
            body: The body of the message.
            reason: The reason for a drop, or a description of the change.
        """
        ...


class MemoryConnection:
    """The broker's state for one connection.

    Attributes:
        name: The name in fault rules. Successive connections may have the same name.
        up: Whether the broker considers it connected.
        frozen: Whether traffic is paused in both directions.
        holds: The faults that keep the connection frozen. It thaws when the last one has ended.
        waiting_in: The bytes in flight to the connection.
        queued: The bytes that the connection has sent in this loop iteration.
        waiting_out: The bytes that the connection has sent while frozen, or that are on a slow uplink.
        held_in, held_out: The messages that are waiting for the thaw.
        last_due: The loop time at which the last message in flight arrives.
        dropped: The number of dropped messages to or from the connection, by reason.
        receiver_failures: The number of exceptions that its receivers have raised.
        next_log_s: The loop time after which the next receiver failure is logged.
    """

    __slots__ = (
        "dropped",
        "frozen",
        "held_in",
        "held_out",
        "holds",
        "last_due",
        "name",
        "next_log_s",
        "queued",
        "receiver_failures",
        "up",
        "waiting_in",
        "waiting_out",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.up = False
        self.frozen = False
        self.holds: set[str] = set()
        self.queued = 0
        self.waiting_in = 0
        self.waiting_out = 0
        self.held_in: deque[Callable[[], None]] = deque()
        self.held_out: deque[tuple[int, Callable[[], None]]] = deque()
        self.last_due = 0.0
        self.dropped: dict[str, int] = {}
        self.receiver_failures = 0
        self.next_log_s = 0.0

    def count_drop(self, reason: str) -> None:
        self.dropped[reason] = self.dropped.get(reason, 0) + 1

    def cut(self) -> None:
        """Mark the connection as disconnected, and discard its queues."""
        self.up = False
        self.frozen = False
        self.waiting_in = self.waiting_out = 0
        self.holds.clear()
        self.held_in.clear()
        self.held_out.clear()
