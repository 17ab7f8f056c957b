"""Finds the message that a sender has passed to agentbus, if its frame has another type.

A submitted request, a signal and a job travel in envelopes, and a large message is replaced by a reference. The rules
and the records must be about the original message. Otherwise, the rules would skip it as a message of agentbus, or
would store a secret as part of its envelope.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha256
from typing import NamedTuple

from .._lowlevel.frames import ENVELOPES, LARGE_TYPE, LargeMessage, enclosed, type_in_subject

WRAPPERS = ENVELOPES | {LARGE_TYPE}
"""The types of frames that stand for other messages."""
REMEMBERED = 8192
"""The number of recent large messages whose digests are kept. The record of an older one has only its type and size."""


class Original(NamedTuple):
    """What a record may store about a message.

    Attributes:
        digest: Empty if the record must store neither a digest nor a payload.
        payload: Empty for a large message, which does not fit into a record.
    """

    type: str
    size: int
    digest: bytes = b""
    payload: bytes = b""


class WrappedMessages:
    """Unwraps the outgoing messages of one node."""

    def __init__(self) -> None:
        self._large: OrderedDict[tuple[str, bytes], Original] = OrderedDict()

    def note_large(self, reference: LargeMessage, payload: bytes) -> None:
        """Remember a large message, whose reference is about to be sent."""
        key = reference.type, reference.root
        self._large[key] = _unwrapped(reference.type, payload)._replace(payload=b"")
        self._large.move_to_end(key)
        if len(self._large) > REMEMBERED:
            self._large.popitem(last=False)

    def original(self, subject: str, type_name: str, payload: bytes) -> Original:
        """Return the message for which a payload stands. `type_name` is one of the `WRAPPERS`."""
        if type_name == LARGE_TYPE:
            reference = LargeMessage.FromString(payload)
            found = self._large.get((reference.type, reference.root)) or Original(reference.type, reference.size)
        else:
            found = _unwrapped(type_name, payload)
        return found if found.type else found._replace(type=type_in_subject(subject))


def _unwrapped(type_name: str, payload: bytes) -> Original:
    if type_name in ENVELOPES:
        if (inner := enclosed(type_name, payload)) is None:
            return Original(type_name, len(payload))  # It may contain a secret.
        type_name, payload = inner
    return Original(type_name, len(payload), sha256(payload).digest(), payload)
