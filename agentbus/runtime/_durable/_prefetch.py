"""Decides how many events a durable worker fetches, and when it holds too many. Does no I/O.

A fetched event is bound to its worker, so a slow worker that fetches far ahead leaves other workers idle. A quick
worker that does not fetch ahead waits for the broker after each event. A worker therefore holds one event for each of
its `concurrency` slots, and the events that it can start within `AHEAD_S` plus the time to fetch more.
"""

from __future__ import annotations

from collections import deque
from math import ceil, inf

AHEAD_S = 0.25
"""The seconds of work that a worker prefetches if the latency to its broker is low."""
WEIGHT = 0.1
"""The weight of the latest event in the moving average of the handler's duration."""
IDLE_SHARE = 0.05
"""A slow handler fetches nothing ahead if it then waits for the broker for less than this share of its time."""
CLAIM_ROUND_TRIPS = 3
"""The round trips that replay protection adds to the fetch of a signed event, if several nodes share the consumer."""
MOVE_ROUND_TRIPS = 4
"""The round trips that a returned event costs, because its attempts are read and stored by both workers."""
ROUND_TRIP_SAMPLES = 10
"""The shortest of this many round trips counts, because a busy event loop or an outage lengthens some of them."""
MAX_ROUND_TRIP_S = 1.0
"""The longest plausible round-trip time. A longer measurement is not caused by network latency."""


class Prefetch:
    """Estimates a worker's prefetch from the duration of its handler and the speed of its connection.

    Args:
        concurrency: The number of handlers that run at once.
        most: The upper limit of `wanted`.
        signed: Whether each event is claimed before it is handled.

    Attributes:
        transfer_s: The time that the connection needs to transfer one event. The owner sets it.
    """

    def __init__(self, concurrency: int, most: int, *, signed: bool) -> None:
        self._concurrency = concurrency
        self._most = most
        self._round_trips = 1 + CLAIM_ROUND_TRIPS if signed else 1  # for each fetch
        self._quick_s = AHEAD_S * concurrency / most  # Up to this duration, `most` events are wanted on any line.
        self._mean_s = inf  # the handler's duration, which is unknown until an event has ended
        self._stalled_s = 0.0  # for how long events have waited while no handler has ended
        self._samples_s: deque[float] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self.round_trip_s = 0.0
        self.transfer_s = 0.0

    def note_duration(self, took_s: float) -> bool:
        """Record the duration of an event. Return True if the handler is so quick that `wanted` is at its limit."""
        mean_s = self._mean_s
        self._mean_s = took_s if mean_s == inf else mean_s + WEIGHT * (took_s - mean_s)
        self._stalled_s = 0.0
        return self._mean_s <= self._quick_s

    def note_stall(self, stalled_s: float) -> None:
        """Record that events have waited for this long without any handler ending."""
        self._stalled_s = max(self._stalled_s, stalled_s)

    def note_round_trip(self, took_s: float) -> None:
        """Record the duration of a small request to the broker."""
        self._samples_s.append(min(took_s, MAX_ROUND_TRIP_S))
        self.round_trip_s = min(self._samples_s)

    @property
    def _fetch_s(self) -> float:
        return self._round_trips * self.round_trip_s + self.transfer_s

    @property
    def _horizon_s(self) -> float:
        """The fetch counts twice, because a transport may ask for more only when half of the events are settled."""
        return AHEAD_S + 2 * self._fetch_s

    def wanted(self) -> int:
        """Return the number of running and waiting events that the worker should hold."""
        duration_s = max(self._mean_s, self._stalled_s, self._quick_s)
        ahead = self._concurrency * self._horizon_s / duration_s
        rounded = ceil(ahead) if self._fetch_s > IDLE_SHARE * duration_s else int(ahead)
        return min(self._most, self._concurrency + rounded)

    def has_surplus(self, held: int, waited_s: float) -> bool:
        """Return whether the waiting events should go to other workers. The oldest has waited for `waited_s`.

        The queue must be twice as long as planned, both in events and in time, so that the usual variation of a
        handler moves nothing. Handling an event must also take longer than moving it.
        """
        planned = self.wanted() - self._concurrency
        is_long = held - self._concurrency > 2 * planned and waited_s >= 2 * self._horizon_s
        return is_long and max(self._mean_s, WEIGHT * self._stalled_s) > MOVE_ROUND_TRIPS * self.round_trip_s
