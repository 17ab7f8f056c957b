"""Stores a durable event as a dead letter.

A letter is the stored event with additional headers. If the event leaves no room for them, it is split into two
messages. The letter then holds the first half, and the sequence number of the second.

The payload of an event above the broker's limit is in the content stream, which drops it together with the event. So
the payload is copied in pieces to the dead-letter stream, where it stays as long as the letter. Each piece holds the
number of the previous piece, and the letter holds the number of the last.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from ..._text._strings import clip, join_sentences
from ...errors import PayloadTooLarge, error_text
from ...transports._interface import Job, storage_time_s
from ...transports._stream_specs import MESSAGE_ID
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from .._encoding._inbound_message import header
from .._encoding._serialization import ReturnedEvent
from .._pipeline._large_message_receiver import LargeJob
from .._ports._sending_port import Port
from ._durable_streams import (
    DEAD_ATTEMPTS,
    DEAD_BEHAVIOR,
    DEAD_CONSUMER,
    DEAD_CONTENT,
    DEAD_ID,
    DEAD_REASON,
    DEAD_REST,
    DEAD_SEQUENCE,
    DEAD_STORED,
)
from ._error_origin import origin_headers
from ._records._letters import (
    CALLS_HEADER,
    DECISION_HEADER,
    RECORD_HEADERS,
    LetterRecord,
    Stop,
    letter_headers,
    load_record,
    returned_headers,
    store_record,
)
from ._records._stream import RecordStream

REST = "rest"
RETURNED: str = ReturnedEvent.DESCRIPTOR.full_name
REST_TYPE = f"{RETURNED}.{REST}"
"""The type in the subject of the second half of a large event that is retried."""
HEAD = 1024
"""The maximum bytes of the headers of a piece."""
UNFINISHED_LETTERS = 1024
"""The number of partly stored letters that a node remembers."""
REASON_CHARACTERS = 400
STOPPED_REASON_CHARACTERS = 1500
"""The reason of stopped work shows two calls."""
TRACEBACK_BYTES = 8000
"""The maximum size of a stored traceback. It is also at most an eighth of the broker's size limit."""


async def bury(
    port: Port,
    job: Job,
    *,
    consumer: str,
    behavior: str,
    attempts: int,
    error: BaseException,
    event_id: str = "",
    notes: Mapping[str, str] | None = None,
    record: LetterRecord | None = None,
    stop: Stop = "",
    hook_error: str = "",
) -> None:
    """Store an event as a dead letter. Raises `StorageFailed`, `NotConnected`.

    `event_id` identifies the letter if the behavior and the sequence number do not. `notes` are further headers,
    which return with the event if the letter is retried. `record` has the calls of the attempts. Without it, a
    retried letter keeps the record with which it has returned. `hook_error` is a sentence that follows the reason.
    """
    store, subjects = port.bus.transport.store, port.bus.subjects
    # Drop the NATS headers. The dead-letter stream would act on them, such as on an id or an expected sequence.
    headers = {name: value for name, value in (job.headers or {}).items() if not name.lower().startswith("nats-")}
    headers |= notes or {}
    headers = {name: value for name, value in headers.items() if name not in RECORD_HEADERS}
    reason = " ".join(f"{type(error).__name__}: {error_text(error)}".split())
    longest = min(STOPPED_REASON_CHARACTERS, port.bus.transport.max_payload // 32) if stop else 0
    longest = max(longest, REASON_CHARACTERS)
    headers[DEAD_REASON] = join_sentences(clip(reason[:longest], longest), hook_error).rstrip()
    headers[DEAD_BEHAVIOR] = behavior
    headers[DEAD_ATTEMPTS] = str(attempts)
    headers[DEAD_SEQUENCE] = str(job.sequence)
    headers[DEAD_STORED] = repr(storage_time_s(job))
    headers[DEAD_CONSUMER] = consumer
    headers |= origin_headers(error, min(TRACEBACK_BYTES, port.bus.transport.max_payload // 8))
    # An event without a frame is identified by its header, which was removed above.
    if is_foreign(job.body) and (own_id := header(job.headers or {}, MESSAGE_ID)):
        headers[DEAD_ID] = own_id
    # Each attempt to store the letter has the same id. If only the answer was lost, there is still one letter.
    identity = f"dead:{behavior}:{event_id or job.sequence}"
    if port.bus.guard is not None:  # Members cannot read dead letters, so they cannot derive the ids of the pieces.
        identity = unguessable_id(identity)
    subject, body = subjects.dead(job.subject), job.body
    headers |= await _record_headers(port.bus, job, identity, record, stop)
    if isinstance(job, LargeJob):
        headers[DEAD_CONTENT] = await keep_content(port.bus, job, identity)
    try:
        await store(subject, body, message_id=identity, headers=headers)
    except PayloadTooLarge:
        # The second half comes first, because the letter contains its number.
        half = len(body) // 2
        rest = await _store_piece(port.bus, identity, "rest", body[half:], None)
        await store(subject, body[:half], message_id=identity, headers={**headers, DEAD_REST: str(rest)})
    port.bus.shared(_unfinished_letters).pop(identity, None)


async def _record_headers(bus: Bus, job: Job, identity: str, record: LetterRecord | None, stop: Stop) -> dict[str, str]:
    """Store the pieces of a letter's record, and return the letter's headers for that record."""
    returned = returned_headers(job)
    if record is None and returned:
        headers = {name: returned[name] for name in RECORD_HEADERS if name in returned and name != DECISION_HEADER}
        place = bus.shared(RecordStream).streams.stored_at(bus.subjects.durable(REST_TYPE))
        sealed = await load_record(bus.transport, *place, returned.get(CALLS_HEADER, ""))
    else:
        headers = letter_headers(record or LetterRecord(), stop)
        sealed = record and record.sealed
    if sealed:
        store = partial(_store_piece, bus, identity)
        headers[CALLS_HEADER] = await store_record(sealed, bus.transport.max_payload, store)
    return headers


def _unfinished_letters(_: Bus) -> dict[str, dict[str, int]]:
    """Create a node's table of the letters that are stored in part, with the sequence number of each piece."""
    return {}


async def _store_piece(bus: Bus, identity: str, name: str, body: bytes, headers: Mapping[str, str] | None) -> int:
    """Store a piece of a letter, unless an earlier attempt has stored it, and return its sequence number.

    A full queue can refuse a letter for longer than its duplicate window. Duplicate pieces would then fill any space
    that is freed.
    """
    letters = bus.shared(_unfinished_letters)
    if (sequence := letters.get(identity, {}).get(name)) is not None:
        return sequence
    stored = await bus.transport.store(bus.subjects.dead(REST), body, message_id=f"{identity}:{name}", headers=headers)
    letters.setdefault(identity, {})[name] = stored.sequence
    if len(letters) > UNFINISHED_LETTERS:  # Another node may have finished a letter.
        del letters[next(iter(letters))]
    return stored.sequence


async def keep_content(bus: Bus, job: LargeJob, identity: str) -> str:
    """Copy the payload of a large event to the dead-letter stream. Raises `StorageFailed`, `NotConnected`.

    Returns:
        The value of the `DEAD_CONTENT` header: the payload's location in the content stream, and the number of the last
            piece.
    """
    most, last = bus.transport.max_payload, 0
    size = max(most - HEAD, most // 2)
    for at in range(0, len(job.content), size):
        piece, before = job.content[at : at + size], {DEAD_CONTENT: f"{job.where} {last}"}
        last = await _store_piece(bus, identity, str(at), piece, before)
    return f"{job.where} {last}"


def is_foreign(body: bytes) -> bool:
    """Return whether an event has no frame, and therefore no id in its body."""
    return body[:1] != b"\x00"
