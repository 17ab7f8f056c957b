"""A mailbox with fair queueing, so that one sender cannot starve the others. No I/O.

A single sender can use the whole mailbox. Several senders are served round-robin, one message or `QUANTUM` messages of
a frame at a time. When the mailbox is full, messages are dropped from the sender with the longest queue. The messages
of one sender stay in order.

References: J. Nagle, On packet switches with infinite storage (RFC 970, 1985), for round robin. B. Suter, T. V.
Lakshman, D. Stiliadis and A. Choudhury, Design considerations for supporting TCP with per-flow queueing (INFOCOM 1998),
for longest queue drop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from ..._support._line import Line
from ...agents._behavior_specs import MAILBOX_BYTES
from ...limits import Principal
from ...messaging._encoding._inbound_message import Inbound
from ._mailbox import Mailbox, Rejected, part

QUANTUM = 16
"""The number of messages taken from one frame at a time while other senders wait."""
LINES = 1024
"""The number of senders that get their own queue. All further senders share one queue."""


class _SenderQueue:
    """The waiting frames of one sender, each with the index of its first waiting message.

    `size` is the number of messages, and `weight` is the size of the frames in bytes.
    """

    __slots__ = ("frames", "size", "weight")

    def __init__(self) -> None:
        self.frames: deque[tuple[Inbound, int]] = deque()
        self.size = self.weight = 0

    def put(self, inbound: Inbound) -> None:
        self.frames.append((inbound, 0))
        self.size += len(inbound.frame.payloads)
        self.weight += inbound.weight

    def take(self, count: int) -> tuple[Inbound, int, int]:
        """Takes up to `count` messages of the oldest frame. Returns the frame, the first index and the number taken."""
        inbound, index = self.frames.popleft()
        taken = min(count, len(inbound.frame.payloads) - index)
        if index + taken < len(inbound.frame.payloads):
            self.frames.appendleft((inbound, index + taken))
        else:
            self.weight -= inbound.weight
        self.size -= taken
        return inbound, index, taken

    def remove(self, matches: Callable[[Inbound], bool]) -> list[Rejected]:
        removed: list[Rejected] = []
        for _ in range(len(self.frames)):
            inbound, _ = self.frames[0]
            if matches(inbound):
                removed.append(self.drop_oldest(len(inbound.frame.payloads)))
            else:
                self.frames.rotate(-1)
        return removed

    def drop_oldest(self, count: int) -> Rejected:
        inbound, index, taken = self.take(count)
        return inbound, range(index, index + taken)

    def drop_newest(self, count: int) -> Rejected:
        """Drops up to `count` messages of the newest frame."""
        inbound, index = self.frames.pop()
        stop = len(inbound.frame.payloads)
        start = max(index, stop - count)
        self.weight -= inbound.weight
        if start > index:
            kept = part(inbound, range(index, start))
            self.frames.append((kept, 0))
            self.weight += kept.weight
        self.size -= stop - start
        return inbound, range(start, stop)


class FairMailbox(Mailbox):
    """A `Mailbox` whose senders take turns.

    The sender whose turn comes next is kept outside the `Line`, so that a single sender never pays for it.
    """

    __slots__ = ("_front", "_lines", "_turns")

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        super().__init__(limit, room)
        self._lines: dict[Principal, _SenderQueue] = {}
        self._front: Principal = None  # valid while `_lines` is not empty
        self._turns: Line[Principal] | None = None  # the other senders; created for the first of them

    def put(self, inbound: Inbound) -> bool:
        size, weight = self.size + len(inbound.frame.payloads), self.weight + inbound.weight
        if size > self.limit or (weight > self.room and self.weight):
            return False
        self._line(inbound).put(inbound)
        self.size, self.weight = size, weight
        return True

    def put_some(self, inbound: Inbound, *, drop_oldest: bool) -> list[Rejected]:
        """Adds a frame. If the mailbox overflows, drops the newest or oldest messages of the longest queue."""
        self._line(inbound).put(inbound)
        self.size += len(inbound.frame.payloads)
        self.weight += inbound.weight
        rejected: list[Rejected] = []
        while (excess := self.size - self.limit) > 0 and self._lines:
            longest, _, lead = self._longest()
            rejected.append(self._drop(longest, min(excess, lead), drop_oldest=drop_oldest))
        while self.weight > self.room and (len(self._lines) > 1 or self.size > 1):
            heaviest = max(self._lines, key=lambda sender: self._lines[sender].weight)
            frame, _ = self._lines[heaviest].frames[0 if drop_oldest else -1]
            if frame.weight == self.weight:
                break  # an oversized frame may wait if it is the only one
            rejected.append(self._drop(heaviest, len(frame.frame.payloads), drop_oldest=drop_oldest))
        return rejected

    def _drop(self, sender: Principal, count: int, *, drop_oldest: bool) -> Rejected:
        line = self._lines[sender]
        before = line.weight
        rejected = line.drop_oldest(count) if drop_oldest else line.drop_newest(count)
        self.size -= len(rejected[1])
        self.weight -= before - line.weight
        if not line.size:
            self._close(sender)
        return rejected

    def take(self) -> tuple[Inbound, int]:
        inbound, index, _ = self._next(1)
        self.size -= 1
        return inbound, index

    def take_frame(self) -> tuple[Inbound, int]:
        if len(self._lines) == 1:
            inbound, index, _ = self._next(len(next(iter(self._lines.values())).frames[0][0].frame.payloads))
            return inbound, index
        inbound, index, taken = self._next(QUANTUM)
        if index + taken == len(inbound.frame.payloads):
            return inbound, index
        return part(inbound, range(index, index + taken)), 0

    def give_back(self, inbound: Inbound, index: int) -> None:
        waiting = len(inbound.frame.payloads) - index
        if waiting > 0:
            line = self._line(inbound)
            line.frames.appendleft((inbound, index))
            line.size += waiting
            line.weight += inbound.weight
            self.weight += inbound.weight

    def remove(self, matches: Callable[[Inbound], bool]) -> list[Rejected]:
        removed: list[Rejected] = []
        for sender, line in list(self._lines.items()):
            removed += line.remove(matches)
            if not line.size:
                self._close(sender)
        self.size -= sum(len(places) for _, places in removed)
        self.weight -= sum(inbound.weight for inbound, _ in removed)
        return removed

    def discard(self, inbound: Inbound) -> None:
        FairMailbox.remove(self, lambda waiting: waiting is inbound)

    def __iter__(self) -> Iterator[tuple[Inbound, int]]:
        for line in self._lines.values():
            for inbound, index in line.frames:
                for place in range(index, len(inbound.frame.payloads)):
                    yield inbound, place

    @property
    def waiting(self) -> bool:
        return bool(self._lines)

    def _line(self, inbound: Inbound) -> _SenderQueue:
        sender: Principal = inbound.principal
        line = self._lines.get(sender)
        if line is None:
            # Use the shared queue until it is empty, to keep the order.
            if len(self._lines) >= LINES or None in self._lines:
                sender = None
                line = self._lines.get(sender)
            if line is None:
                if not self._lines:
                    self._front = sender
                else:
                    if self._turns is None:
                        self._turns = Line()
                    self._turns.add(sender)
                line = self._lines[sender] = _SenderQueue()
        return line

    def _close(self, sender: Principal) -> None:
        del self._lines[sender]
        if not self._lines or self._turns is None:
            return
        if sender == self._front:
            self._front = self._turns.take()
        else:
            self._turns.remove(sender)

    def _next(self, count: int) -> tuple[Inbound, int, int]:
        if not self._lines:
            raise IndexError("the mailbox is empty")
        line = self._lines[self._front]
        before = line.weight
        taken = line.take(count)
        self.weight -= before - line.weight
        if not line.size:
            self._close(self._front)
        elif len(self._lines) > 1 and self._turns is not None:
            self._turns.add(self._front)
            self._front = self._turns.take()
        return taken

    def _longest(self) -> tuple[Principal, _SenderQueue, int]:
        """Returns the longest queue (the last one in a tie) with its sender, and its lead over the next, at least 1."""
        longest: Principal = None
        most = second = 0
        for sender, line in self._lines.items():
            if line.size >= most:
                longest, most, second = sender, line.size, most
            elif line.size > second:
                second = line.size
        return longest, self._lines[longest], max(1, most - second)
