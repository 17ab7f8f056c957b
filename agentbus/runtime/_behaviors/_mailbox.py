"""The mailbox of a behavior: a queue of frames that is limited in messages and in bytes. No I/O.

Frames are stored as they arrived, and a message is parsed only when it is handled. Mailboxes share frames, so a frame
must never be changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping

from ...agents._behavior_specs import MAILBOX_BYTES
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import Frame

Rejected = tuple[Inbound, range]
"""Dropped messages, given as a frame and their indexes in it."""


class Mailbox:
    """A queue of at most `limit` messages and `room` bytes. A larger frame is accepted if the queue is empty.

    Attributes:
        size: the number of waiting messages, including those of a frame taken with `take_frame`.
        weight: the size of the waiting frames, in bytes.
        halted: whether workers must return the messages of their frame that have not started.
    """

    __slots__ = ("_index", "_queue", "halted", "limit", "room", "size", "weight")

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        self.limit = limit
        self.room = room
        self.size: int = 0
        self.weight: int = 0
        self.halted = False
        self._queue: deque[Inbound] | None = None
        self._index = 0

    def put(self, inbound: Inbound) -> bool:
        """Adds a whole frame. Returns False and adds nothing if the frame does not fit."""
        size, weight = self.size + len(inbound.frame.payloads), self.weight + inbound.weight
        if size > self.limit or (weight > self.room and self.weight):
            return False
        if self._queue is None:
            self._queue = deque()
        self._queue.append(inbound)
        self.size, self.weight = size, weight
        return True

    def put_some(self, inbound: Inbound, *, drop_oldest: bool) -> list[Rejected]:
        """Adds as many messages of a frame as fit.

        Args:
            drop_oldest: make room by dropping the messages that waited longest.

        Returns:
            The dropped messages, old or new.
        """
        rejected: list[Rejected] = []
        count = len(inbound.frame.payloads)
        if drop_oldest:
            while self._queue and (self.size + count > self.limit or self.weight + inbound.weight > self.room):
                oldest, index = self.take()
                rejected.append((oldest, range(index, index + 1)))
        if self.weight and self.weight + inbound.weight > self.room:
            return [*rejected, (inbound, range(count))]
        room = self.limit - self.size
        if room >= count:
            self.put(inbound)
            return rejected
        kept = range(count - room, count) if drop_oldest else range(room)
        lost = range(count - room) if drop_oldest else range(room, count)
        if room:
            self.put(part(inbound, kept))
        rejected.append((inbound, lost))
        return rejected

    def put_last(self, inbound: Inbound) -> bool:
        """Like `put`, for a job that lets the other jobs go first."""
        return self.put(inbound)

    def places(self) -> Mapping[Inbound | None, int] | None:
        """Returns the order in which the frames will be taken, if they are ordered by rank or deadline."""
        return None

    def take(self) -> tuple[Inbound, int]:
        """Takes the next message, as a frame and an index. Raises `IndexError` if the mailbox is empty."""
        if not self._queue:
            raise IndexError("the mailbox is empty")
        inbound = self._queue[0]
        index = self._index
        if index + 1 < len(inbound.frame.payloads):
            self._index = index + 1
        else:
            self._queue.popleft()
            self._index = 0
            self.weight -= inbound.weight
        self.size -= 1
        return inbound, index

    def take_frame(self) -> tuple[Inbound, int]:
        """Takes the next frame, with the index of its first waiting message. Raises `IndexError` if the mailbox is
        empty.

        The frame's messages still count in `size`, and the caller must subtract them.
        """
        if not self._queue:
            raise IndexError("the mailbox is empty")
        index, self._index = self._index, 0
        inbound = self._queue.popleft()
        self.weight -= inbound.weight
        return inbound, index

    def give_back(self, inbound: Inbound, index: int) -> None:
        """Returns a frame from `take_frame` whose messages from `index` on have not been handled."""
        if index < len(inbound.frame.payloads):
            assert self._queue is not None
            self._queue.appendleft(inbound)
            self._index = index
            self.weight += inbound.weight

    def remove(self, matches: Callable[[Inbound], bool]) -> list[Rejected]:
        """Removes and returns the waiting messages of the matching frames. The others keep their order."""
        if not self._queue:
            return []
        removed: list[Rejected] = []
        kept: deque[Inbound] = deque()
        for position, inbound in enumerate(self._queue):
            if not matches(inbound):
                kept.append(inbound)
                continue
            places = range(0 if position else self._index, len(inbound.frame.payloads))
            removed.append((inbound, places))
            self.size -= len(places)
            self.weight -= inbound.weight
            if not position:
                self._index = 0
        self._queue = kept
        return removed

    def discard(self, inbound: Inbound) -> None:
        """Removes a frame of one message, if it is waiting."""
        if self._queue and inbound in self._queue:
            self._queue.remove(inbound)
            self.size -= 1
            self.weight -= inbound.weight

    def __iter__(self) -> Iterator[tuple[Inbound, int]]:
        """Iterates over the waiting messages, each as a frame and an index."""
        index = self._index
        for inbound in self._queue or ():
            for place in range(index, len(inbound.frame.payloads)):
                yield inbound, place
            index = 0

    @property
    def waiting(self) -> bool:
        """Whether there is something to take."""
        return bool(self._queue)


def part(inbound: Inbound, places: range) -> Inbound:
    """Returns a range of a frame's messages as a frame of its own, with the same delivery details."""
    frame = inbound.frame
    cut = slice(places.start, places.stop)
    whole = len(places) == len(frame.payloads)
    piece = Frame(
        frame.type,
        frame.source,
        frame.epoch,
        frame.hops,
        frame.sequence + places.start,
        frame.time_us,
        frame.payloads[cut],
        frame.deadlines_ms[cut],
        frame.traces[cut],
        frame.answers[cut],
        asking=frame.asking,
        causes=frame.causes if whole or not frame.causes else frame.causes_in(places.start, places.stop),
        declaration=frame.declaration,
    )
    cut_off = Inbound(piece, inbound.subject, inbound.reply, inbound.received_s, inbound.foreign, inbound.job)
    cut_off.opened = inbound.opened
    cut_off.weight = sum(map(len, piece.payloads))
    return cut_off


def begun_now(inbound: Inbound, index: int, now: float) -> Inbound:
    """Returns one message of a frame as if it had arrived at `now`, so that its deadline counts from the start of its
    handler.
    """
    begun = part(inbound, range(index, index + 1))
    begun.received_s = now
    begun.engagement = inbound.engagement
    if inbound.engagement is not None:
        begun.job_seat = inbound.job_seat
    return begun
