"""Validates messages before they are stored, and adds and removes the broker's ``Nats-`` headers."""

from __future__ import annotations

from collections.abc import Sequence

from .._subjects import check_subject
from .._validation import check_duration
from ..errors import ConfigurationError
from ._interface import MAX_BATCH, Headers, Write

MESSAGE_ID = "Nats-Msg-Id"
EXPECTED = "Nats-Expected-Last-Subject-Sequence"
AMONG = "Nats-Expected-Last-Subject-Sequence-Subject"
TTL = "Nats-TTL"
RESERVED = "Nats-"
"""The prefix of the broker's own headers."""
MARKER = "Nats-Marker-Reason"
"""The header of the markers that a stream can store in place of expired and purged messages."""


def stamped(
    message_id: str, headers: Headers | None, expected: int | None, among: str, ttl_s: float | None
) -> dict[str, str]:
    """Return the headers of a message to store.

    Raises:
        ConfigurationError: `ttl_s` is invalid, or `among` is given without `expected`.
    """
    marks = {**(headers or {}), MESSAGE_ID: message_id}
    if expected is not None:
        marks[EXPECTED] = str(expected)
    if among:
        if expected is None:
            raise ConfigurationError(f"among={among!r} requires expected=. Pass the expected sequence number too.")
        marks[AMONG] = check_subject(among, pattern=True)
    if ttl_s is not None:
        check_duration("ttl_s", ttl_s)
        if ttl_s < 1 or ttl_s != int(ttl_s):
            raise ConfigurationError(f"ttl_s={ttl_s} is invalid. Use whole seconds, at least 1.")
        marks[TTL] = f"{int(ttl_s)}s"
    return marks


def stamped_batch(writes: Sequence[Write], message_id: str) -> list[tuple[Write, dict[str, str]]]:
    """Return the messages of a batch with their headers. Each message id is derived from the id of the batch.

    Raises:
        ConfigurationError: The batch is empty, is longer than `MAX_BATCH`, repeats a subject, or has an invalid TTL.
    """
    if not 1 <= len(writes) <= MAX_BATCH:
        raise ConfigurationError(f"a batch of {len(writes)} messages is not allowed. Write 1 to {MAX_BATCH} messages.")
    if len({write.subject for write in writes}) < len(writes):
        raise ConfigurationError("a batch writes a subject twice. Write each subject only once.")
    return [
        (write, stamped(f"{message_id}.{number}", write.headers, write.expected, "", write.ttl_s))
        for number, write in enumerate(writes)
    ]


def own_headers(headers: Headers | None) -> Headers | None:
    """Remove the broker's headers, except for `MARKER`. Return None if no header remains."""
    told = (headers or {}).items()
    return {name: value for name, value in told if name == MARKER or not name.startswith(RESERVED)} or None
