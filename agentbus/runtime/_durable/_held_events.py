"""Tracks the events that a durable worker has fetched, so that no event runs twice at the same time.

While an event waits or is handled here, its progress is reported to the stream, so that no other member receives it.
The stream still delivers an event again if a report or the acknowledgement is late. This module recognizes such a
delivery.
"""

from __future__ import annotations

from collections.abc import Hashable

from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...observability._counters import Counters
from ...transports._interface import Job, identity_of
from .._behaviors._mailbox import Mailbox

SETTLED = 16384
"""The number of settled events that are remembered. Up to twice as many may be stored."""
SETTLED_S = 600.0
"""The time in seconds, beyond `ack_wait_s`, for which settled events are remembered. Without this limit, the memory
use of a worker with little traffic grows for hours."""


class HeldEvents:
    """The events of one worker, by `identity_of`.

    Attributes:
        open: The events that wait in the mailbox or are being handled. The code that ends a delivery removes the event.
        reported_s: The loop time of the last report of progress.
    """

    def __init__(self, bus: Bus, mailbox: Mailbox, counters: Counters, ack_wait_s: float) -> None:
        self._bus = bus
        self._mailbox = mailbox
        self._counters = counters
        self._ack_wait_s = ack_wait_s
        self.open: dict[Hashable, Job] = {}
        self.reported_s = 0.0
        self._watching = False  # whether the next report is scheduled
        self._settled: set[Hashable] = set()
        self._settled_before: set[Hashable] = set()
        self._settled_until_s = 0.0  # when `_settled` replaces `_settled_before`

    def reset(self) -> None:
        """Forgets the events of a singleton's previous term."""
        self._settled.clear()
        self._settled_before.clear()
        self.open.clear()

    def add(self, job: Job) -> bool:
        """Holds an event. Returns False if the event is already held or settled."""
        known = identity_of(job)
        if known in self.open:
            self.drop_lapsed(self._bus.loop.time())
            if known in self.open:
                return False
        if known in self._settled or known in self._settled_before:
            job.ack()
            return False
        if not self._watching:
            self._watch()
        self.open[known] = job
        return True

    def expire(self) -> None:
        """Reports progress for all held events. The node's deadline queue calls it."""
        self._watching = False
        self.drop_lapsed(self._bus.loop.time())
        for job in self.open.values():
            job.progress()
        if self.open:
            self._watch()

    def _watch(self) -> None:
        self._watching = True
        bus = self._bus
        self.reported_s = bus.loop.time()
        bus.deadlines.add(self, self.reported_s + self._ack_wait_s / 3)

    def drop_lapsed(self, now: float) -> None:
        """Drops waiting events after this process was paused for so long that other members may have received them. The
        stream redelivers those that nobody has settled.
        """
        lapsed_s = now - self._ack_wait_s
        if self.reported_s >= lapsed_s:
            return
        self.reported_s = now
        waiting = [self._mailbox.take()[0] for _ in range(self._mailbox.size)]
        for inbound in waiting:
            if inbound.received_s >= lapsed_s:
                self._mailbox.put(inbound)
            else:
                self.open.pop(identity_of(job_of(inbound)), None)
                self._counters.dropped += 1

    def note_settled(self, known: Hashable) -> None:
        """Remembers that an event is settled, because its acknowledgement may be lost with the connection or the
        broker. Only newly settled events displace older ones, so the older events are still remembered after a long
        outage.
        """
        now = self._bus.loop.time()
        if len(self._settled) >= SETTLED or now > self._settled_until_s:
            self._settled_before = self._settled
            self._settled = set()
            self._settled_until_s = now + self._ack_wait_s + SETTLED_S
        self._settled.add(known)


def job_of(inbound: Inbound) -> Job:
    """Returns the delivery that has brought a durable event."""
    assert inbound.job is not None
    return inbound.job
