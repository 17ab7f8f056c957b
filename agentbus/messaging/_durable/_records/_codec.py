"""The stored forms of records of calls, and a reader for the lists of sent messages of the formats up to 7."""

from __future__ import annotations

from typing import NamedTuple

from google.protobuf.message import DecodeError

from ....transports._stream_specs import Stored
from ....wire.v1.calls_pb2 import CallsHead, PublishingNotice, SealedCalls
from ....wire.v1.durable_pb2 import SentMessages, SentPage

__all__ = [
    "DEFAULT_RECEIPT_S",
    "CallsHead",
    "FormerSent",
    "PublishingNotice",
    "SealedCalls",
    "decode_former_page",
    "decode_former_sent",
]

DEFAULT_RECEIPT_S = 86400.0
"""How long a durable turn keeps a receipt. It is also assumed for a receiver whose retention is unknown."""
_ID_BYTES = 8


class FormerSent(NamedTuple):
    """What the attempts at an event have sent, as an earlier format has listed it.

    Attributes:
        events: The positions of the acknowledged events, by the prefixes of their ids.
        request_types: The types of the requests that had an id.
        expiries_s: The Unix times at which the receipts expire.
    """

    events: dict[bytes, Stored]
    request_types: frozenset[str]
    expiries_s: list[float]

    def find(self, event_id: bytes) -> Stored | None:
        """Return where the log has stored an event, or None."""
        return self.events.get(event_id[:_ID_BYTES])


def decode_former_sent(encoded: bytes) -> FormerSent:
    """Parse a `SentMessages`. An unreadable one counts as empty, so that it cannot block its event."""
    try:
        wire = SentMessages.FromString(encoded)
    except DecodeError, UnicodeDecodeError:
        wire = SentMessages()
    events = {
        each.id: Stored(stream=wire.stream, sequence=each.sequence, duplicate=True)
        for each in wire.events
        if each.sequence
    }
    # A letter has the expiry time of each request. In the list of a pending event, `turns_only` means "without an id".
    identified = [each for each in wire.requests if each.expires_s or not each.turns_only]
    expiries_s = [each.expires_s or each.sent_s + DEFAULT_RECEIPT_S for each in identified]
    if len(events) < len(wire.events):
        expiries_s.append(wire.started_s + DEFAULT_RECEIPT_S)
    return FormerSent(events, frozenset(each.type for each in identified), expiries_s)


def decode_former_page(stored: bytes) -> dict[tuple[int, bytes], bytes]:
    """Return the serialized `SentMessages` of each event on a `SentPage`."""
    try:
        return {(each.sequence, each.digest): each.sent for each in SentPage.FromString(stored).entries}
    except DecodeError:
        return {}
