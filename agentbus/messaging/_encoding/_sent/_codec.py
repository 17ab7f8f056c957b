"""Serializes a `SentRecord`. An unreadable record counts as empty, so that it cannot block its event."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping

from google.protobuf.message import DecodeError

from ....wire.v1.durable_pb2 import SentMessages, SentPage
from ._model import NOTHING_SENT, ReceiptTimes, RequestTarget, SentEvent, SentRecord

SENT_HEADER = "Agentbus-Dead-Sent"
MAX_RECORD_BYTES = 16 << 10


def byte_limit(max_payload: int) -> int:
    """Return the size limit of a record and of a page. A record must fit beside half of the largest event."""
    return min(MAX_RECORD_BYTES, max_payload // 8)


def encode_sent(record: SentRecord, limit: int = MAX_RECORD_BYTES) -> bytes:
    """Serialize as much of a record as fits into `limit` bytes."""
    while len(encoded := _encode(record)) > limit and (record.events or len(record.requests) > 2):
        record = record.limited(len(record.events) // 2, len(record.requests) // (1 if record.events else 2))
    return encoded


def _encode(record: SentRecord) -> bytes:
    wire = SentMessages(stream=record.stream, started_s=record.started_s, attempts=record.attempts)
    for event_id, event in record.events.items():
        wire.events.add(id=event_id, kind=event.kind, attempt=event.attempt, sequence=event.sequence)
    for target, times in record.requests.items():
        wire.requests.add(**target._asdict(), **times._asdict())
    return wire.SerializeToString()


def decode_sent(encoded: bytes) -> SentRecord:
    """Parse the result of `encode_sent`."""
    try:
        wire = SentMessages.FromString(encoded)
    except (DecodeError, UnicodeDecodeError):
        return NOTHING_SENT
    events = {each.id: SentEvent(each.kind, each.attempt, each.sequence) for each in wire.events}
    requests = {
        RequestTarget(each.receiver, each.type, each.turns_only): ReceiptTimes(each.sent_s, each.expires_s)
        for each in wire.requests
    }
    return SentRecord(events, requests, wire.stream, wire.started_s, wire.attempts)


def sent_header(record: SentRecord, max_payload: int) -> dict[str, str]:
    """Return the header that carries a record in a dead letter, unless the record is empty."""
    encoded = encode_sent(record, byte_limit(max_payload))
    return {SENT_HEADER: b64encode(encoded).decode()} if encoded else {}


def sent_in(headers: Mapping[str, str] | None) -> SentRecord:
    """Parse the result of `sent_header`. Letters that an earlier agentbus has stored have no such header."""
    try:
        return decode_sent(b64decode((headers or {}).get(SENT_HEADER, "")))
    except ValueError:
        return NOTHING_SENT


def encode_sent_page(page: dict[tuple[int, bytes], bytes]) -> bytes:
    """Serialize a page of serialized records."""
    wire = SentPage()
    for (sequence, digest), record in page.items():
        wire.entries.add(sequence=sequence, digest=digest, sent=record)
    return wire.SerializeToString()


def decode_sent_page(stored: bytes) -> dict[tuple[int, bytes], bytes]:
    """Parse the result of `encode_sent_page`."""
    try:
        return {(each.sequence, each.digest): each.sent for each in SentPage.FromString(stored).entries}
    except DecodeError:
        return {}
