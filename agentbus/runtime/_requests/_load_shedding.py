"""Decides which requests an overloaded behavior does not start. No I/O.

In a queue that grows, each request starts just before its deadline, and is cancelled before it finishes. The behavior
is then fully busy and answers nothing. Once that has happened to one request, the behavior skips the requests that
have too little time left, as long as a request with more time is waiting. The remaining requests keep their order.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

from ...messaging._encoding._inbound_message import Inbound

MIN_WAIT = 0.2
"""The fraction of its timeout that a request must have spent in the queue to be a victim of an overload."""
MEMORY = 4.0
"""An overload is over if no request was cancelled or skipped for this many timeouts."""


@dataclass(slots=True)
class LoadShedder:
    """The state of one overload.

    Attributes:
        usual_s: The mean duration of a request.
        cut_s: The time that was too short for the last cancelled request.
        until_s: The end of the overload.
    """

    usual_s: float
    cut_s: float
    until_s: float

    def skips(self, left_s: float, limit_s: float, waiting: Iterable[tuple[Inbound, int]], now: float) -> bool:
        """Return whether to skip a request that has `left_s` of its timeout `limit_s` left."""
        needed_s = 1.1 * max(self.usual_s, self.cut_s)
        # Durations vary. A margin costs nothing while the queue still holds work for half of the timeout.
        needed_s = max(needed_s, min(4 * needed_s, limit_s / 2))
        needed_s = min(needed_s, (1 - MIN_WAIT) * limit_s)
        if now >= self.until_s or left_s >= needed_s:
            return False
        if not any(_ends_s(*request) - now >= needed_s for request in waiting):
            return False
        self.until_s = now + MEMORY * limit_s
        return True


def _ends_s(inbound: Inbound, index: int) -> float:
    frame = inbound.frame
    if not frame.deadlines_ms or not frame.deadlines_ms[index] or (frame.asking is not None and frame.asking.queue_ms):
        return inf
    return inbound.received_s + frame.deadlines_ms[index] / 1000
