"""A mailbox whose senders take turns: fair queueing, and the longest queue loses when it is full. Pure.

A single sender can use the whole mailbox. Beside a sender with many messages, another one waits for one of them, or for
`QUANTUM` messages of one frame, not for all. When the mailbox is full, the sender with the most messages loses some.
The messages of one sender keep their order.

Reference: J. Nagle, On packet switches with infinite storage (RFC 970, 1985): round robin; B. Suter, T. V. Lakshman,
D. Stiliadis and A. Choudhury, Design considerations for supporting TCP with per-flow queueing (INFOCOM 1998): longest
queue drop.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator

from ..agents._behavior_specs import MAILBOX_BYTES
from ..limits import Principal
from ..messaging._inbound_message import Inbound
from ._mailbox import Mailbox, Rejected, part

QUANTUM = 16
"""Messages of one frame that are taken in one turn while others wait."""
LINES = 1024
"""Senders that have a turn of their own; all beyond share one."""


class _SenderQueue:
    """The queue of one sender: its frames, each with the place of its first waiting message; the number of messages;
    the bytes of the frames."""

    __slots__ = ("frames", "size", "weight")

    def __init__(self) -> None:
        self.frames: deque[tuple[Inbound, int]] = deque()
        self.size = self.weight = 0

    def put(self, inbound: Inbound) -> None:
        self.frames.append((inbound, 0))
        self.size += len(inbound.frame.payloads)
        self.weight += inbound.weight

    def take(self, count: int) -> tuple[Inbound, int, int]:
        """At most `count` messages of the oldest frame: the frame, the place of the first, and how many."""
        inbound, index = self.frames.popleft()
        taken = min(count, len(inbound.frame.payloads) - index)
        if index + taken < len(inbound.frame.payloads):
            self.frames.appendleft((inbound, index + taken))
        else:
            self.weight -= inbound.weight
        self.size -= taken
        return inbound, index, taken

    def drop_oldest(self, count: int) -> Rejected:
        inbound, index, taken = self.take(count)
        return inbound, range(index, index + taken)

    def drop_newest(self, count: int) -> Rejected:
        """At most `count` messages of the newest frame."""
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
    """At most `limit` messages of `room` bytes, of all senders in turn. See `Mailbox`."""

    __slots__ = ("_lines",)

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        super().__init__(limit, room)
        self._lines: OrderedDict[Principal, _SenderQueue] = OrderedDict()  # in the order of their turns

    def put(self, inbound: Inbound) -> bool:
        size, weight = self.size + len(inbound.frame.payloads), self.weight + inbound.weight
        if size > self.limit or (weight > self.room and self.weight):
            return False
        self._line(inbound).put(inbound)
        self.size, self.weight = size, weight
        return True

    def put_some(self, inbound: Inbound, *, drop_oldest: bool) -> list[Rejected]:
        """Takes a frame in. If there is too little room, it drops the newest or oldest messages of the longest
        queue."""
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
                break  # it waits alone
            rejected.append(self._drop(heaviest, len(frame.frame.payloads), drop_oldest=drop_oldest))
        return rejected

    def _drop(self, sender: Principal, count: int, *, drop_oldest: bool) -> Rejected:
        line = self._lines[sender]
        before = line.weight
        rejected = line.drop_oldest(count) if drop_oldest else line.drop_newest(count)
        self.size -= len(rejected[1])
        self.weight -= before - line.weight
        if not line.size:
            del self._lines[sender]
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
            if len(self._lines) >= LINES or None in self._lines:  # the shared turn until it is over: order holds
                sender = None
                line = self._lines.get(sender)
            if line is None:
                line = self._lines[sender] = _SenderQueue()
        return line

    def _next(self, count: int) -> tuple[Inbound, int, int]:
        if not self._lines:
            raise IndexError("the mailbox is empty")
        sender, line = self._lines.popitem(last=False)
        before = line.weight
        taken = line.take(count)
        self.weight -= before - line.weight
        if line.size:
            self._lines[sender] = line
        return taken

    def _longest(self) -> tuple[Principal, _SenderQueue, int]:
        """The longest line, the last of several, and by how much it leads, at least 1."""
        longest: Principal = None
        most = second = 0
        for sender, line in self._lines.items():
            if line.size >= most:
                longest, most, second = sender, line.size, most
            elif line.size > second:
                second = line.size
        return longest, self._lines[longest], max(1, most - second)
