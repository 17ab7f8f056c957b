"""Converts a `CallRecord`, or its latest changes, to and from protobuf.

A store that appends `encode_changes` after each call needs linear time for an attempt with thousands of calls.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from google.protobuf.message import DecodeError

from ...errors import StorageFailed
from ...messaging._durable._retry_policy import Attempts
from ...wire.v1 import calls_pb2
from ...wire.v1.calls_pb2 import CallResolution, StoredCallRecord, WorkCalls
from ...wire.v1.gather_pb2 import RecordedGather
from ._model import CallRecord, GatherRecord, HookProgress, Period, RecordedCall, Resolution, Route
from ._work_records import WorkRecords

_WIRE_RESOLUTIONS = {
    None: calls_pb2.CALL_RESOLUTION_UNSPECIFIED,
    Resolution.RECORDED: calls_pb2.CALL_RESOLUTION_RECORDED,
    Resolution.NEW: calls_pb2.CALL_RESOLUTION_NEW,
}
_RESOLUTIONS = {number: resolution for resolution, number in _WIRE_RESOLUTIONS.items()}


def encode_resolution(resolution: Resolution | None) -> CallResolution:
    """Convert an operator's decision."""
    return _WIRE_RESOLUTIONS[resolution]


def decode_resolution(wire: CallResolution) -> Resolution | None:
    """Convert the result of `encode_resolution` back."""
    return _RESOLUTIONS.get(wire)


def encode_record(record: CallRecord) -> StoredCallRecord:
    """Convert a whole record."""
    return _encode(record, record.calls)


def encode_changes(record: CallRecord) -> StoredCallRecord:
    """Convert a record without the calls that are not in `CallRecord.changed`. The caller clears that set."""
    return _encode(record, sorted(record.changed, key=attrgetter("number")))


def _encode(record: CallRecord, calls: Iterable[RecordedCall]) -> StoredCallRecord:
    wire = StoredCallRecord(
        path=record.path,
        call_count=len(record.calls),
        has_read_key=record.has_read_key,
        undo=record.undo.encode("utf-8", "backslashreplace").decode(),
        generation=record.generation,
        hook=None if record.hook is None else _encode_hook(record.hook),
    )
    for call in calls:
        if call.number >= len(record.calls) or record.calls[call.number] is not call:
            continue  # The record has dropped the call, and a task that the attempt has left behind has changed it.
        wire.calls.add(
            number=call.number,
            verb=call.route.verb,
            name=call.route.name,
            to=call.route.to,
            id=call.route.id.encode("utf-8", "surrogatepass"),
            payload=call.payload,
            started_s=call.period.start_s,
            called_s=call.period.end_s,
            has_no_effect=not call.has_effect,
            reply=call.reply,
            refusal=call.refusal,
            is_undone=call.is_undone,
            resolution=encode_resolution(call.resolution),
            receiver=call.receiver,
            answered_s=call.answered_s,
            stream=call.stream,
            sequence=call.sequence,
            declaration=b"" if call.has_digest else call.declaration,
            reply_declaration=b"" if call.reply is None else call.reply_declaration,
        )
    return wire


def _encode_hook(hook: HookProgress) -> StoredCallRecord.Hook:
    return StoredCallRecord.Hook(
        failure=hook.failure,
        begun=hook.attempts.begun,
        charged=hook.attempts.charged,
        first_s=hook.attempts.first_s,
        has_ended=hook.has_ended,
        error=hook.error,
    )


def _decode_hook(wire: StoredCallRecord.Hook) -> HookProgress:
    return HookProgress(wire.failure, Attempts(wire.begun, wire.charged, wire.first_s), wire.has_ended, wire.error)


def decode_records(versions: Iterable[StoredCallRecord]) -> dict[str, CallRecord]:
    """Return the records by their paths, from whole records and changes in the order in which they were encoded.

    Raises:
        StorageFailed: A change is missing.
    """
    records: dict[str, CallRecord] = {}
    for wire in versions:
        apply_changes(records.setdefault(wire.path, CallRecord(wire.path)), wire)
    return records


def apply_changes(record: CallRecord, wire: StoredCallRecord) -> None:
    """Update a record with its next version. Raises `StorageFailed` if an earlier change is missing."""
    record.has_read_key = wire.has_read_key
    record.undo = wire.undo
    record.generation = wire.generation
    record.hook = _decode_hook(wire.hook) if wire.HasField("hook") else None
    del record.calls[wire.call_count :]
    for call in wire.calls:
        if call.number <= len(record.calls):
            record.calls[call.number : call.number + 1] = [_decode_call(call)]
    if len(record.calls) != wire.call_count:
        raise StorageFailed("the stored record of an earlier attempt's calls is incomplete. Restore a backup.")


def _decode_call(wire: StoredCallRecord.Call) -> RecordedCall:
    return RecordedCall(
        wire.number,
        Route(wire.verb, wire.name, wire.to, wire.id.decode("utf-8", "surrogatepass")),
        wire.payload,
        Period(wire.started_s, wire.called_s),
        has_effect=not wire.has_no_effect,
        reply=wire.reply if wire.HasField("reply") else None,
        refusal=wire.refusal if wire.HasField("refusal") else None,
        is_undone=wire.is_undone,
        resolution=decode_resolution(wire.resolution),
        receiver=wire.receiver,
        answered_s=wire.answered_s,
        stream=wire.stream,
        sequence=wire.sequence,
        declaration=wire.declaration,
        reply_declaration=wire.reply_declaration,
    )


def encode_gather(record: GatherRecord) -> bytes:
    """Serialize the answers to a `gather`. Equal records have equal bytes."""
    wire = RecordedGather(refusals=record.refusals, order=record.order, has_returned=record.has_returned)
    for sender, payload, key in record.replies:
        wire.replies.add(sender=sender, payload=payload, key=key)
    return wire.SerializeToString(deterministic=True)


def decode_gather(content: bytes) -> GatherRecord:
    """Parse the result of `encode_gather`. Raises `DecodeError`."""
    wire = RecordedGather.FromString(content)
    replies = [(each.sender, each.payload, each.key) for each in wire.replies]
    return GatherRecord(replies, dict(wire.refusals), list(wire.order), wire.has_returned)


def encode_work(work: WorkRecords, changed: Iterable[CallRecord] | None = None) -> bytes:
    """Serialize all records of a piece of work, or else the changes to append to the previous result."""
    records = map(encode_record, work.records.values()) if changed is None else map(encode_changes, changed)
    wire = WorkCalls(records=records, is_stopped=work.is_stopped)
    if changed is None:
        wire.decision = work.decision
        wire.forced_s = work.forced_s
        wire.unverified_writer = work.unverified_writer
        if work.former_letter is not None:
            wire.former_letter = work.former_letter
    return wire.SerializeToString()


def decode_work(content: bytes) -> WorkRecords:
    """Parse the concatenated results of `encode_work`. Raises `StorageFailed`."""
    try:
        wire = WorkCalls.FromString(content)
        records = decode_records(wire.records)
    except DecodeError, UnicodeDecodeError:
        raise StorageFailed("the stored record of an earlier attempt's calls is damaged. Restore a backup.") from None
    former_letter = wire.former_letter if wire.HasField("former_letter") else None
    return WorkRecords(records, wire.is_stopped, wire.decision, wire.forced_s, wire.unverified_writer, former_letter)
