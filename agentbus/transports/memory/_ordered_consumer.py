"""The in-memory implementation of `Transport.follow`, which delivers a stream in order over a lossy network.

The follower does no I/O, and takes the loop time as an argument. It accepts only the next message that matches its
filters. If a message is missing after `RESEND_S`, it resends from that message on. It scans each message only once,
except to resend it.

Reference: JetStream's ordered consumers (NATS ADR-17).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .._interface import StoredMessage
from .._stream_specs import MESSAGE_ID, own_headers
from ._connection import MemoryConnection
from ._stream import MemoryStream, StreamEntry

RESEND_S = 1.0
"""Seconds after which missing messages are resent."""
WINDOW = 256
"""The maximum number of messages in flight to one follower, and of messages sent to it in one loop iteration."""


@dataclass(frozen=True, slots=True)
class FollowerMessage:
    """A message in flight to a follower. `before` is the sequence number of the message that must precede it."""

    following: MemoryOrderedConsumer
    message: StoredMessage
    before: int


class MemoryOrderedConsumer:
    """The position and send window of one follower. Implements `Consumption`."""

    def __init__(
        self,
        link: MemoryConnection,
        stream: MemoryStream,
        filters: tuple[str, ...],
        receiver: Callable[[StoredMessage], None],
        after: int | None,
        all_of_them: dict[MemoryOrderedConsumer, None],
    ) -> None:
        self.link = link
        self.receiver = receiver
        self.deadline: float | None = None
        self.stream = stream
        self._filters = filters
        self._follows_values = after is None or stream.spec.name.startswith("KV_")
        self._newest_up_to = stream.last_sequence if after is None else 0
        self._arrived = self._sent = self._looked = after or 0
        self._under_way = 0
        self._all = all_of_them

    @property
    def behind(self) -> bool:
        """Whether there are unscanned messages, and the window has room for them."""
        return self in self._all and self._looked < self.stream.last_sequence and self._under_way < WINDOW

    def stop(self) -> None:
        """See `Consumption.stop`."""
        self._all.pop(self, None)

    def arrived(self, told: FollowerMessage) -> bool:
        """Accept a message and return True if it is the next one in order."""
        if self not in self._all or not self.link.up or told.before != self._arrived:
            return False
        self._arrived = told.message.sequence
        self._under_way -= 1
        self.deadline = None if self._arrived == self._sent else self.deadline
        return True

    def rewind(self) -> None:
        """Continue after the stream has lost its end. As on NATS, a follower of lost values gets all values again."""
        last = self.stream.last_sequence
        self._newest_up_to = min(self._newest_up_to, last)
        if self._arrived > last and self._follows_values:
            self._arrived = 0
            self._newest_up_to = last
        self._arrived = self._sent = self._looked = min(self._arrived, last)
        self._under_way = 0
        self.deadline = None

    def wait(self, now: float) -> None:
        """Postpone a due resend, because the follower is unreachable."""
        if self.deadline is not None and self.deadline <= now:
            self.deadline = now + RESEND_S

    def dispatch(self, now: float) -> Iterator[FollowerMessage]:
        """Yield up to `WINDOW` messages to send or resend now."""
        if self.deadline is not None and self.deadline <= now:
            self._sent, self._under_way, self.deadline = self._arrived, 0, None
            self._looked = self._arrived
        self.stream.prune(now)
        end, room = self.stream.last_sequence, WINDOW - self._under_way
        if self._looked >= end:
            return
        for entry in self.stream.since(self._filters, self._looked):
            if not room or self not in self._all:
                return
            self._looked = entry.sequence
            if entry.sequence <= self._newest_up_to and entry.sequence != self.stream.last_of(entry.subject):
                continue
            before, self._sent = self._sent, entry.sequence
            room -= 1
            self._under_way += 1
            self.deadline = now + RESEND_S
            message = message_of(entry)
            assert message is not None
            yield FollowerMessage(self, message, before)
        self._looked = end


def message_of(entry: StreamEntry | None) -> StoredMessage | None:
    """Convert a stream entry to the message that readers get."""
    return (
        None
        if entry is None
        else StoredMessage(
            subject=entry.subject,
            body=entry.body,
            headers=own_headers(entry.headers),
            sequence=entry.sequence,
            time_s=entry.stored_s,
            message_id=entry.headers.get(MESSAGE_ID, "") if entry.headers else "",
        )
    )
