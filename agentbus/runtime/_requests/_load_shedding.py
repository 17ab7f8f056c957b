"""Decides which requests an overloaded behavior skips (load shedding). Does no I/O.

In a queue that grows, each request starts just before its deadline, and is cancelled before it finishes. The behavior
is then fully busy and answers nothing. Once that has happened to one request, the behavior skips the requests that
have too little time left, as long as a request with more time is waiting. The remaining requests keep their order.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...messaging._encoding._inbound_message import Inbound

MIN_WAIT = 0.2
"""A cancelled request indicates an overload if it has spent this fraction of its timeout in the queue."""
MEMORY = 4.0
"""An overload is over if no request was cancelled or skipped for this many timeouts."""


def deadline_of(inbound: Inbound) -> float:
    """Return the deadline of a frame's last request. It is infinite if the time in the queue does not count."""
    deadlines_ms, asking = inbound.frame.deadlines_ms, inbound.frame.asking
    can_wait = not deadlines_ms or not deadlines_ms[-1] or (asking is not None and asking.queue_ms)
    return inf if can_wait else inbound.received_s + deadlines_ms[-1] / 1000


class LoadShedder:
    """The state of one behavior that has been overloaded.

    Attributes:
        newest_ends_s: The deadline of the behavior's newest request.
    """

    __slots__ = ("_needed_s", "_until_s", "newest_ends_s")

    def __init__(self, newest_ends_s: float) -> None:
        self.newest_ends_s = newest_ends_s
        self._needed_s = 0.0
        self._until_s = 0.0

    def cancelled(self, needed_s: float, limit_s: float, now: float) -> None:
        """Record that a request with the timeout `limit_s` has started too late, and needed about `needed_s`."""
        self._needed_s = 1.1 * needed_s
        self._until_s = now + MEMORY * limit_s

    def skips(self, left_s: float, limit_s: float, rival_ends_s: Callable[[], float], now: float) -> bool:
        """Return whether to skip a request that has `left_s` of its timeout left.

        `rival_ends_s` returns the deadline of the newest request that waits behind it.
        """
        # Durations vary. A margin costs nothing while the queue still holds work for half of the timeout.
        needed_s = max(self._needed_s, min(4 * self._needed_s, limit_s / 2))
        needed_s = min(needed_s, (1 - MIN_WAIT) * limit_s)
        if now >= self._until_s or not left_s < needed_s <= rival_ends_s() - now:
            return False
        self._until_s = now + MEMORY * limit_s
        return True
