"""Combines independent writes into one atomic batch that gives each write its own result. This module does no I/O.

The server checks all conditions of a batch before it stores the first message. A write therefore joins a group only if
no earlier write of the group can change the outcome of its condition. If the server accepts the batch, storing the
writes one by one in the same order would have had the same result.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Protocol

from ..._support._storage_defaults import IMPOSSIBLE_SEQUENCE
from ..._support._subjects import matches
from .._interface import Headers
from .._stream_specs import AMONG, EXPECTED, MAX_BATCH, MESSAGE_ID, RESERVED, TTL
from ._protocol_parser import encode_headers

BATCH_ID, BATCH_SEQUENCE, BATCH_COMMIT = "Nats-Batch-Id", "Nats-Batch-Sequence", "Nats-Batch-Commit"
_OWN_BATCH = frozenset((BATCH_ID, BATCH_SEQUENCE, BATCH_COMMIT))
_UNDERSTOOD = frozenset((MESSAGE_ID, EXPECTED, AMONG, TTL, *_OWN_BATCH))
_IMPOSSIBLE = str(IMPOSSIBLE_SEQUENCE)

GroupMessage = tuple[str, bytes, bytes, str]
"""A subject, a body, an encoded header block, and the pattern whose last message is expected, or an empty string."""


class GroupableWrite(Protocol):
    """One attempt to store a message, an atomic batch or a burst.

    Attributes:
        weight: The number of syncs that the write needs alone.
        size: Its approximate size in bytes.
    """

    weight: int
    size: int

    def is_open(self) -> bool:
        """Return whether the attempt still needs a result."""
        ...

    def messages(self) -> Sequence[GroupMessage] | None:
        """Return the messages for a group, or None if the write must be sent alone."""
        ...

    def send_alone(self) -> None:
        """Send the write without a group. The writer gets any error."""
        ...

    def set_stored(self, stream: str, last: int) -> None:
        """Report that a group has stored the write, and that its last message has the sequence number `last`."""
        ...


def group_message(subject: str, body: bytes, headers: Headers) -> GroupMessage | None:
    """Convert a message for a group, or return None if it must stay outside. Raises `ConfigurationError`."""
    if len(headers) == 1 and MESSAGE_ID in headers:
        return subject, body, encode_headers(headers), ""
    if any(name.startswith(RESERVED) and name not in _UNDERSTOOD for name in headers):
        return None
    if headers.get(EXPECTED) == _IMPOSSIBLE:  # This probe is meant to be refused.
        return None
    condition = headers.get(AMONG, subject) if EXPECTED in headers else ""
    if AMONG in headers and not matches(condition, subject):  # The stream may store messages under other subjects.
        return None
    if BATCH_ID in headers:
        headers = {name: value for name, value in headers.items() if name not in _OWN_BATCH}
    return subject, body, encode_headers(headers), condition


class WriteGroup:
    """The writes of one atomic batch, in their order.

    Args:
        drops_old: Whether the stream drops old messages when it is full, so that any write can change a condition.

    Attributes:
        writes: Each write, with the number of the batch's messages up to its end.
        weight, size: The totals of the writes.
    """

    def __init__(self, *, drops_old: bool) -> None:
        self._drops_old = drops_old
        self.writes: list[tuple[GroupableWrite, int]] = []
        self.weight = 0
        self.size = 0
        self._messages: list[GroupMessage] = []
        self._subjects: set[str] = set()
        self._id = secrets.token_urlsafe(6)  # It is short, because the stream stores it with each message.
        self._numbered = f"%b{BATCH_ID}: {self._id}\r\n{BATCH_SEQUENCE}: %d\r\n\r\n".encode()
        self._unsent = 0  # the index of the first message that has not been sent

    def __len__(self) -> int:
        return len(self._messages)

    @property
    def last_subject(self) -> str:
        """The subject of the message that commits the batch."""
        return self._messages[-1][0]

    def add(self, write: GroupableWrite) -> bool:
        """Append a write, or return False if it cannot join this group."""
        messages = write.messages()
        if messages is None or len(self._messages) + len(messages) > MAX_BATCH:
            return False
        for message in messages:
            if message[3] and (self._drops_old or self._writes_to(message[3])):
                return False
        self._messages += messages
        self._subjects.update([message[0] for message in messages])
        self.writes.append((write, len(self._messages)))
        self.weight += write.weight
        self.size += write.size
        return True

    def _writes_to(self, pattern: str) -> bool:
        if "*" not in pattern and ">" not in pattern:
            return pattern in self._subjects
        literal = pattern.replace(">", "*").split("*")
        head, tail = literal[0], literal[-1]
        return any(matches(pattern, each) for each in self._subjects if each.startswith(head) and each.endswith(tail))

    def opening(self, reply: str) -> tuple[str, bytes, str, bytes]:
        """Return the first message, to be sent ahead. The server answers it as soon as the batch is open."""
        self._unsent = 1
        subject, body, block, _ = self._messages[0]
        return subject, body, reply, self._numbered % (block[:-2], 1)

    def questions(self, reply: str) -> list[tuple[str, bytes, str, bytes]]:
        """Return the unsent messages for `JetStreamTransport.ask`. Only the last message has a reply subject."""
        batch = [
            (subject, body, "", self._numbered % (block[:-2], number))
            for number, (subject, body, block, _) in enumerate(self._messages[self._unsent :], self._unsent + 1)
        ]
        subject, body, _, block = batch[-1]
        batch[-1] = subject, body, reply, block[:-2] + f"{BATCH_COMMIT}: 1\r\n\r\n".encode()
        return batch

    def cancellation(self) -> tuple[str, bytes, str, Headers]:
        """Return a message that is never stored, and whose wrong number makes the server discard the open batch."""
        subject, body, _, _ = self._messages[0]
        return subject, body, "", {BATCH_ID: self._id, BATCH_SEQUENCE: str(len(self._messages) + 2)}
