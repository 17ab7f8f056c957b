"""Mailboxes that hand out jobs and durable events in the order of a `Line`. No I/O.

Most work has no rank, and arrives in the order of its deadlines. It stays in the underlying mailbox, which is faster.
The other work waits in the line, where the underlying mailbox takes its turns like one more sender.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from math import inf

from ..._support._line import Line, Rank
from ...agents._behavior_specs import MAILBOX_BYTES
from ...messaging._encoding._inbound_message import Inbound
from ._fair_mailbox import FairMailbox
from ._mailbox import Mailbox, Rejected

TOLERANCE_S = 1.0
"""Jobs keep the order of their arrival while no deadline precedes that of an earlier job by more than this."""
_OTHERS = Rank(sender=" ")  # No agent has this name.


class _RankedMailbox(Mailbox):
    """The items of the line are frames of one message, and None for the underlying mailbox."""

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        super().__init__(limit, room)
        self._ordered: Line[Inbound | None] = Line()
        self._is_ordering = False  # whether the line has a frame
        self._places: dict[Inbound | None, int] | None = None  # the cached result of `places`

    def _has_room(self, inbound: Inbound) -> bool:
        return self.size < self.limit and (self.weight + inbound.weight <= self.room or not self.weight)

    def _enter(self, inbound: Inbound, deadline_s: float = inf) -> None:
        self._ordered.add(inbound, inbound.rank(0, ""), deadline_s)
        self._is_ordering = True
        self._places = None
        self.size += 1
        self.weight += inbound.weight

    def _leave(self, inbound: Inbound) -> Rejected:
        self._ordered.remove(inbound)
        self.size -= 1
        self.weight -= inbound.weight
        if len(self._ordered) == (None in self._ordered):
            self._ordered.remove(None)
            self._is_ordering = False
            self._places = None
        return inbound, range(1)

    def _frames(self) -> list[Inbound]:
        return [inbound for inbound in self._ordered if inbound is not None]

    def take(self) -> tuple[Inbound, int]:
        if not self._is_ordering:
            return super().take()
        if super().waiting:
            self._ordered.add(None, _OTHERS)
        else:
            self._ordered.remove(None)
        if (inbound := self._ordered.take()) is None:
            return super().take()
        self._leave(inbound)
        return inbound, 0

    def remove(self, matches: Callable[[Inbound], bool]) -> list[Rejected]:
        return [*super().remove(matches), *[self._leave(inbound) for inbound in self._frames() if matches(inbound)]]

    def discard(self, inbound: Inbound) -> None:
        if inbound in self._ordered:
            self._leave(inbound)
        else:
            super().discard(inbound)

    def __iter__(self) -> Iterator[tuple[Inbound, int]]:
        yield from super().__iter__()
        for inbound in self._frames():
            yield inbound, 0

    @property
    def waiting(self) -> bool:
        return self._is_ordering or super().waiting

    def places(self) -> dict[Inbound | None, int] | None:
        """Returns the order in which the line's frames would be taken, or None if all work is in arrival order."""
        if self._is_ordering and self._places is None:
            self._places = {inbound: place for place, inbound in enumerate(self._ordered.forecast())}
        return self._places


class DurableMailbox(_RankedMailbox):
    """Orders the fetched events that have a rank. All other events keep their order, and so do those of an entity."""

    def put(self, inbound: Inbound) -> bool:
        if not (inbound.frame.causes and inbound.has_rank(0)) or _is_from_entity(inbound):
            return Mailbox.put(self, inbound)
        if not self._has_room(inbound):
            return False
        self._enter(inbound)
        return True


def _is_from_entity(inbound: Inbound) -> bool:
    cause = inbound.frame.cause(0)
    return cause.from_outbox or bool(cause.choosing_key)


class JobMailbox(_RankedMailbox):
    """Orders the jobs of a bidder by rank and deadline. Its direct requests keep their order."""

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        super().__init__(limit, room)
        self._latest_s = -inf  # the latest deadline since the mailbox was last empty

    def put(self, inbound: Inbound) -> bool:
        if inbound.engagement is None:
            return super().put(inbound)
        deadline_s = _deadline_s(inbound)
        if deadline_s > self._latest_s or not self.size:
            self._latest_s = deadline_s
        if not self._is_ordering:
            if deadline_s >= self._latest_s - TOLERANCE_S and not inbound.has_rank(0):
                return super().put(inbound)
            for job, _ in super().remove(lambda waiting: waiting.engagement is not None):
                self._enter(job, _deadline_s(job))
        return self._put_job(inbound, deadline_s)

    def put_last(self, inbound: Inbound) -> bool:
        """Like `put`, for a job that lets the other jobs of its rank go first."""
        return self._put_job(inbound, self._latest_s) if self._is_ordering else super().put(inbound)

    def _put_job(self, inbound: Inbound, deadline_s: float) -> bool:
        if not self._has_room(inbound):
            return False
        self._enter(inbound, deadline_s)
        return True

    def put_some(self, inbound: Inbound, *, drop_oldest: bool) -> list[Rejected]:
        """While jobs are ordered, a full mailbox drops jobs of the buyer that has the most, or else the new frame."""
        if not self._is_ordering:
            return super().put_some(inbound, drop_oldest=drop_oldest)
        rejected: list[Rejected] = []
        while self._is_ordering:
            counts = Counter(waiting.frame.source for waiting, _ in self)
            jobs = self._frames() if drop_oldest else self._frames()[::-1]
            job = max(jobs, key=lambda each: counts[each.frame.source])
            if not drop_oldest and counts[job.frame.source] <= counts[inbound.frame.source] + 1:
                break
            rejected.append(self._leave(job))
            if self.put(inbound):
                return rejected
        return [*rejected, (inbound, range(len(inbound.frame.payloads)))]


class FairJobMailbox(JobMailbox, FairMailbox):
    """A `JobMailbox` in which senders take turns even while no job has to overtake another."""


def _deadline_s(job: Inbound) -> float:
    """The award of a streaming job may have no deadline."""
    limits_ms = job.frame.deadlines_ms
    return job.received_s + limits_ms[0] / 1000 if limits_ms and limits_ms[0] else inf
