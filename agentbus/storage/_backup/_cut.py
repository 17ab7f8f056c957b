"""Chooses a position in each of several streams, so that together they show one moment. This module does no I/O.

An agent can commit its state after it has received the reply of an agent in another bucket. A backup that has the
first commit must have the second one too, because nothing would repeat the request. Likewise, events cause commits, and
commits cause events. No order of the streams guarantees that each effect has its cause. The backup therefore follows
the changes of all those streams, and stops at a *consistent cut*, which includes every write that was acknowledged
before an included write was sent.

The backup alternately polls the ends of the streams, and reads up to those ends. The cut starts at the ends of the
first poll, and moves past a waiting change for two reasons:

* The change may have been stored before an included change of another stream. Storage times from one server are
  compared directly. Between two servers, the round trips of the polls limit the difference of the clocks.
* The stream is not *exact* at the cut. The cut is then inside an atomic batch, or follows a missed change. A missed
  change was overwritten, and only the end of a later poll is sure to include its replacement.

The cut is complete when it includes nothing after the ends of the previous poll. Any change that has not been read was
acknowledged after that poll, so no included change can depend on it.

Reference: Chandy and Lamport, "Distributed snapshots" (1985), for consistent cuts; Cristian, "Probabilistic clock
synchronization" (1989), for the limits of a clock's offset.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

from ...errors import StorageFailed
from ._file import SavedMessage

DRIFT = 1e-3
"""The seconds by which two clocks can diverge in one second. NTP corrects a clock at half of this rate."""
ROUNDING_S = 2e-6
"""The precision of the servers' times."""


class ServerClock:
    """The limits of the difference between a server's clock and the local clock."""

    def __init__(self, server: str) -> None:
        self.server = server
        self._lowest_s = -inf
        self._highest_s = inf
        self._observed_s = 0.0  # the server's time at the last observation

    def observe(self, server_s: float, sent_s: float, received_s: float) -> None:
        """Add the server's time in a reply, with the local times around it. Raises `StorageFailed`."""
        self._lowest_s = max(self._lowest_s - self._margin_s(server_s), server_s - received_s)
        self._highest_s = min(self._highest_s + self._margin_s(server_s), server_s - sent_s)
        self._observed_s = server_s
        if self._lowest_s > self._highest_s:
            raise StorageFailed("a server's clock was changed during the backup")

    def may_precede(self, time_s: float, other: ServerClock, other_s: float) -> bool:
        """Return whether `time_s` on this clock may be before `other_s` on the `other` clock."""
        if other is self:
            return time_s <= other_s + ROUNDING_S
        earliest_s = time_s - self._highest_s - self._margin_s(time_s)
        return earliest_s <= other_s - other._lowest_s + other._margin_s(other_s)

    def _margin_s(self, server_s: float) -> float:
        return ROUNDING_S + DRIFT * abs(server_s - self._observed_s)


class _Change(NamedTuple):
    sequence: int
    time_s: float
    message: SavedMessage | None  # None stands for changes that were removed before they were read.


class StreamCut:
    """The position of the cut in one stream.

    Args:
        saved: The last sequence number that the backup already has.
        clock: The clock of the stream's leader.
        include: Receives each message that the cut moves past.

    Attributes:
        position: The last sequence number that is included.
        last_read: The last sequence number that is included or waiting.
        end: The stream's last sequence number at the last poll.
    """

    def __init__(self, saved: int, clock: ServerClock, include: Callable[[SavedMessage], None]) -> None:
        self.position = saved
        self.last_read = saved
        self.end = saved
        self.clock = clock
        self._include = include
        self._waiting: deque[_Change] = deque()
        self._polled_s: float | None = None  # the server's time at the last poll
        self._previous_end: int | None = None
        self._included_s = -inf  # No included change was sent after this time of the server.
        self._exact_from: float = inf  # A snapshot misses the keys that are overwritten while it is taken.
        self._is_in_batch = False

    @property
    def is_exact(self) -> bool:
        """Whether the included messages are the stream's contents at one moment."""
        return self.position >= self._exact_from and not self._is_in_batch

    @property
    def is_settled(self) -> bool:
        """Whether every included change was stored before the last poll began."""
        return self._previous_end is not None and self.position <= self._previous_end

    @property
    def awaits_poll(self) -> bool:
        """Whether the cut will move at least to the end of the next poll, as it must after a missed change."""
        return self._exact_from == inf

    def restart(self) -> None:
        """Make the cut include everything that was stored before the next poll."""
        self._exact_from = inf

    def polled(self, end: int, server_s: float) -> None:
        """Record the result of a poll. All streams must be polled after all of them have been read."""
        if self._polled_s is None:
            self._included_s = server_s
        else:
            self._previous_end = self.end
        self._polled_s = server_s
        self.end = max(end, self.last_read)
        if self.awaits_poll:
            self._exact_from = self.end

    def read(self, message: SavedMessage) -> None:
        """Add the next message that the stream has delivered."""
        self._add(_Change(message.sequence, message.time_s, message))

    def rest_was_removed(self) -> None:
        """Record that the stream has no further message up to `end`."""
        assert self._polled_s is not None
        self._add(_Change(self.end, self._polled_s, None))

    def _add(self, change: _Change) -> None:
        self._waiting.append(change)
        self.last_read = change.sequence
        while self._waiting and not self.is_exact:  # A long backlog must not stay in memory.
            self.step()

    def must_step(self, cuts: Sequence[StreamCut]) -> bool:
        """Return whether the next waiting change must be included."""
        if not self._waiting:
            return False
        change = self._waiting[0]
        if not self.is_exact or self._follows_gap(change):  # The time of a missed change is unknown.
            return True
        others = (each for each in cuts if each is not self)
        return any(self.clock.may_precede(change.time_s, each.clock, each._included_s) for each in others)

    def step(self) -> None:
        """Include the next waiting change."""
        change = self._waiting.popleft()
        if self._follows_gap(change):
            self._exact_from = inf
        if self._follows_gap(change) or not self._is_in_batch:  # A whole batch is sent before any of it is stored.
            self._included_s = max(self._included_s, change.time_s)
        self.position = change.sequence
        headers = {} if change.message is None else change.message.headers
        self._is_in_batch = "Nats-Batch-Id" in headers and "Nats-Batch-Commit" not in headers
        if change.message is not None:
            self._include(change.message)

    def _follows_gap(self, change: _Change) -> bool:
        return change.message is None or change.sequence > self.position + 1


def advance(cuts: Sequence[StreamCut]) -> bool:
    """Move the cut after all streams were read up to their ends, and return whether it is complete."""
    while behind := [each for each in cuts if each.must_step(cuts)]:
        for each in behind:
            each.step()
    return all(each.is_exact and (each.is_settled or len(cuts) == 1) for each in cuts)
