"""A mailbox: frames that wait for a behavior, bounded in messages and in bytes. Pure.

Frames are kept as they came; a message is parsed when its turn comes. Frames are shared between mailboxes and are
never changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from ..agents._behavior_specs import MAILBOX_BYTES
from ..messaging._inbound_message import Inbound
from ..messaging._serialization import Frame

Rejected = tuple[Inbound, range]
"""Messages that were not kept: the frame and their places in it."""


class Mailbox:
    """At most `limit` messages of `room` bytes together, in order. A larger one is accepted when nothing else waits.

    Attributes:
        size: messages that wait, those of a frame in hand among them.
        weight: bytes of the frames that wait.
        halted: whether handlers should return the messages of their frame that they have not begun.
    """

    __slots__ = ("_index", "_queue", "halted", "limit", "room", "size", "weight")

    def __init__(self, limit: int, room: int = MAILBOX_BYTES) -> None:
        self.limit = limit
        self.room = room
        self.size = self.weight = 0
        self.halted = False
        self._queue: deque[Inbound] | None = None
        self._index = 0

    def put(self, inbound: Inbound) -> bool:
        """Takes a whole frame in; False, and nothing taken, when it has no room for all of it."""
        size, weight = self.size + len(inbound.frame.payloads), self.weight + inbound.weight
        if size > self.limit or (weight > self.room and self.weight):
            return False
        if self._queue is None:
            self._queue = deque()
        self._queue.append(inbound)
        self.size, self.weight = size, weight
        return True

    def put_some(self, inbound: Inbound, *, drop_oldest: bool) -> list[Rejected]:
        """Takes as many messages of a frame as there is room for.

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

    def take(self) -> tuple[Inbound, int]:
        """The next message: its frame and its place there. Raises IndexError when there is none."""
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
        """The next frame, and the place of its first message still to be handled. Its messages go on counting in
        `size`; each handler subtracts its message. Raises IndexError when there is none."""
        if not self._queue:
            raise IndexError("the mailbox is empty")
        index, self._index = self._index, 0
        inbound = self._queue.popleft()
        self.weight -= inbound.weight
        return inbound, index

    def give_back(self, inbound: Inbound, index: int) -> None:
        """Puts a frame of `take_frame` back, the messages from `index` on still to be handled."""
        if index < len(inbound.frame.payloads):
            assert self._queue is not None
            self._queue.appendleft(inbound)
            self._index = index
            self.weight += inbound.weight

    def __iter__(self) -> Iterator[tuple[Inbound, int]]:
        """The messages that wait: their frames and places there."""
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
    """The messages at some places of a frame, one after the other, as a frame that came with it."""
    frame = inbound.frame
    cut = slice(places.start, places.stop)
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
        causes=frame.causes_in(places.start, places.stop) if frame.causes else (),
    )
    cut_off = Inbound(piece, inbound.subject, inbound.reply, inbound.received_s, inbound.foreign, inbound.job)
    cut_off.opened = inbound.opened
    cut_off.weight = sum(map(len, piece.payloads))
    return cut_off


def begun_now(inbound: Inbound, index: int, now: float) -> Inbound:
    """One message of a frame, as if it had come now: its deadline counts from the begin of its handler."""
    begun = part(inbound, range(index, index + 1))
    begun.received_s = now
    begun.engagement = inbound.engagement
    return begun
