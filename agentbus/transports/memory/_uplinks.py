"""Latency and bandwidth from connections to the in-memory broker.

As on a TCP connection, messages are transmitted one after another, and arrive in order, even if the settings change
while they are in flight. Messages in flight still arrive after their sender has crashed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random

from ...errors import ConfigurationError
from ._connection import MemoryConnection


@dataclass(frozen=True, slots=True)
class Uplink:
    """The arguments of `Simulation.uplink`. Raises `ConfigurationError`."""

    delay_s: tuple[float, float] = (0.0, 0.0)
    bytes_per_s: float | None = None

    def __post_init__(self) -> None:
        match self.delay_s:
            case (low, high) if 0.0 <= low <= high < inf:
                pass
            case _:
                raise ConfigurationError(f"delay_s={self.delay_s} is invalid. Write (minimum, maximum) in seconds.")
        if self.bytes_per_s is not None and not self.bytes_per_s > 0:
            raise ConfigurationError(f"bytes_per_s={self.bytes_per_s} is invalid. Use a number above 0, or None.")


INSTANT = Uplink()


@dataclass(slots=True)
class _Backlog:
    """The messages in flight from one connection.

    Attributes:
        messages: The size of each message, and the function that handles it at the broker.
        sent_at: The loop time at which the last byte leaves the sender.
        due_at: The loop time at which the last message arrives.
    """

    messages: deque[tuple[int, Callable[[], None]]] = field(default_factory=deque[tuple[int, Callable[[], None]]])
    sent_at: float = 0.0
    due_at: float = 0.0


class Uplinks:
    """Holds the messages in flight to one broker.

    Args:
        generator: Returns the random generator for a purpose and the name of a connection.
        later: Calls a function at the broker after a number of seconds.

    Attributes:
        settings: The uplink of each connection name.
    """

    def __init__(
        self, generator: Callable[[str, str], Random], later: Callable[[float, Callable[[], None]], None]
    ) -> None:
        self.settings: dict[str, Uplink] = {}
        self._generator = generator
        self._later = later
        self._backlogs: dict[MemoryConnection, _Backlog] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no message is in flight."""
        return not self._backlogs

    def drained_at(self, link: MemoryConnection) -> float | None:
        """Return the loop time at which the connection's last message arrives, or None if none is in flight."""
        backlog = self._backlogs.get(link)
        return None if backlog is None else backlog.due_at

    def carry(self, link: MemoryConnection, size: int, at_broker: Callable[[], None]) -> None:
        """Call `at_broker` when `size` bytes have arrived, which is at once if the connection has no slow uplink."""
        uplink = self.settings.get(link.name, INSTANT)
        if (uplink is INSTANT or uplink == INSTANT) and link not in self._backlogs:
            at_broker()
            return
        now = asyncio.get_running_loop().time()
        delay_s = self._generator("uplink", link.name).uniform(*uplink.delay_s)
        backlog = self._backlogs.setdefault(link, _Backlog())
        backlog.sent_at = max(backlog.sent_at, now) + size / (uplink.bytes_per_s or inf)
        backlog.due_at = max(backlog.due_at, backlog.sent_at + delay_s)
        backlog.messages.append((size, at_broker))
        link.waiting_out += size
        self._later(backlog.due_at - now, partial(self._arrive, link, backlog))

    def discard(self, link: MemoryConnection) -> int:
        """Drop the messages of a connection that has been cut, and return their number."""
        return len(self._backlogs.pop(link, _Backlog()).messages)

    def clear(self) -> None:
        """Drop all messages, because the broker has stopped."""
        self._backlogs.clear()

    def _arrive(self, link: MemoryConnection, backlog: _Backlog) -> None:
        if self._backlogs.get(link) is not backlog:
            return
        size, at_broker = backlog.messages.popleft()  # Timers with the same deadline can fire in any order.
        if not backlog.messages:
            del self._backlogs[link]
        link.waiting_out -= size
        at_broker()
