"""Format audit records as table rows or JSON objects. This module does no I/O."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, cast

from agentbus._text._terminal_escaping import json_text, printable
from agentbus.errors import SchemaMismatch
from agentbus.ledger import Kind, Record
from agentbus.ledger._recording_rules import DECISION
from agentbus.users import claim_json, with_user

from ..._types._message_decoding import as_text, fields_of
from ..._types._message_type_registry import KnownTypes

COLUMNS = ("INDEX", "TIME", "KIND", "FROM", "TO", "TYPE", "ID", "CAUSE", "CONTENT")
NUMBERS = ("INDEX",)
_OWN = "agentbus.wire.v1."
_TALK = {f"{_OWN}Ask": "asks", f"{_OWN}Part": "answers"}
_LISTENERS = "all listeners"
_PLACES = {"any": "any agent", "all": "all agents", "call": "all bidders", "ev": _LISTENERS, "log": _LISTENERS}
"""Describes the recipients of a message that has no named recipient. The key is the subject's second token."""


def sender(record: Record) -> str:
    """Return the agent that sent the message or made the decision, or an empty string if it is unknown."""
    return record.peer if record.kind in (Kind.RECEIVED, Kind.DONE) else record.agent


def recipient(record: Record) -> str:
    """Return the receiving agent, or the receiving node for a reply. It is empty if there is no single recipient."""
    if record.kind is not Kind.SENT:
        return record.agent if record.kind in (Kind.RECEIVED, Kind.DONE) else ""
    tokens = record.subject.split(".")
    return record.peer or (tokens[2] if len(tokens) > 3 and tokens[1] in ("to", "in") else "")


def links(record: Record) -> tuple[str, str]:
    """Return the record's own ID and the ID of its cause. Either may be empty.

    An ID belongs to a message, a model call or a tool call. A decision about a job has no ID of its own, and its cause
    is the job.
    """
    if record.type != DECISION:
        return record.message_id, record.cause
    cause = record.cause or _facts(record).get("message", "")  # A stored record may have the cause in its facts.
    return (record.subject, str(cause)) if cause else ("", record.subject)


def content(record: Record, known: KnownTypes) -> object:
    """Return the payload as a JSON value or a string, or None if it is missing or unreadable."""
    if known.get(record.type) is not None:
        try:
            return known.read(record.type, record.payload) if record.payload else None
        except SchemaMismatch:
            return None
    text = as_text(record.payload) if record.payload else None
    if isinstance(text, str) and printable(text) != text and fields_of(record.payload) is not None:
        return None  # This is a message of an unknown type whose tags and lengths happen to be whitespace.
    return text


def words(record: Record, known: KnownTypes) -> str:
    """Format the payload and the outcome as readable text."""
    ended = (record.outcome,) if record.outcome else ()
    if not record.payload:
        kept = f"sha256:{record.digest.hex()[:16]}" if record.digest else "not kept"
        return ", ".join((*((f"({record.size} bytes, {kept})",) if record.size else ()), *ended))
    decoded = content(record, known)
    if record.type == DECISION and (facts := _facts(record)):
        fact_texts = [f"{name} {fact}" for name, fact in facts.items() if name != "message" and fact is not None]
        return ", ".join((str(cast("dict[str, Any]", decoded)["what"]), *fact_texts))
    if record.type.startswith(_OWN) and isinstance(decoded, dict):
        parts = cast("dict[str, Any]", decoded)
        text = (_quoted(parts.pop("text")),) if "text" in parts else ()
        return ", ".join((*text, *(f"{name} {_quoted(value)}" for name, value in parts.items()), *ended))
    if decoded is None:
        fields = fields_of(record.payload)
        decoded = record.payload.hex() if fields is None else {f"{number}": value for number, _, value in fields}
    return ", ".join((decoded if isinstance(decoded, str) else _quoted(decoded), *ended))


def row(index: int, record: Record, known: KnownTypes, longest: int) -> list[str]:
    """Return the cells for `COLUMNS`. The payload is cut to `longest` characters."""
    own, cause = links(record)
    text = words(record, known)
    return [
        f"{index}",
        time_of(record),
        record.kind.value,
        with_user(sender(record), record.user),
        _to(record),
        _short(record.type),
        own,
        cause,
        text if len(text) <= longest else f"{text[: longest - 1]}…",
    ]


def as_json(index: int, record: Record, known: KnownTypes) -> Mapping[str, Any]:
    """Return all fields of the record for JSON output."""
    own, cause = links(record)
    return {
        "index": index,
        "time": moment(record.at_us),
        "kind": record.kind.value,
        "sender": sender(record),
        "user": claim_json(record.user),
        "recipient": recipient(record),
        "agent": record.agent,
        "node": record.node,
        "peer": record.peer,
        "subject": record.subject,
        "type": record.type,
        "id": own,
        "message_id": record.message_id,
        "cause": cause,
        "first": record.first,
        "size": record.size,
        "digest": record.digest.hex(),
        "payload": b64encode(record.payload).decode(),
        "message": content(record, known),
        "outcome": record.outcome,
    }


def moment(at_us: int) -> str:
    """Format a time as ISO 8601, or as a number if it is out of range."""
    try:
        return (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=at_us)).isoformat(timespec="microseconds")
    except OverflowError:
        return f"{at_us} us"


def time_of(record: Record) -> str:
    """Format the record's time in UTC, to the millisecond."""
    return moment(record.at_us).replace("T", " ").removesuffix("+00:00")[:-3]


def sentence(records: Sequence[Record], known: KnownTypes) -> str:
    """Summarize the records of one message: its sender, recipient, content and outcome."""
    record = max(records, key=lambda each: (bool(each.payload), each.size))
    who, to, kind = with_user(sender(record), record.user), _to(record), _short(record.type)
    description = words(record, known)
    if record.type == DECISION:
        return f"{who} {description}"
    ended = [each.outcome for each in records if each is not record and each.outcome]
    description = ", ".join(filter(None, (description, *ended)))
    if record.type in _TALK:
        return f"{who} {_TALK[record.type]} {to}: {description}"
    return f"{who}{' to ' if to else ''}{to}: {kind} {description}".rstrip()


def _short(type_name: str) -> str:
    return type_name.removeprefix(_OWN).removeprefix("agentbus.")


def _to(record: Record) -> str:
    """Return the recipient's name, or a description of the group of recipients."""
    if (name := recipient(record)) or record.kind is not Kind.SENT:
        return name
    tokens = record.subject.split(".", 3)
    place = _PLACES.get(tokens[1], "") if len(tokens) > 1 else ""
    return f"{place} of {tokens[3]}" if place == _LISTENERS and len(tokens) > 3 else place


def _facts(record: Record) -> Mapping[str, Any]:
    """Return the facts behind a decision, or an empty mapping if the payload is not a decision."""
    decoded = as_text(record.payload)
    facts: object = (
        cast("dict[str, Any]", decoded).get("facts") if isinstance(decoded, dict) and "what" in decoded else None
    )
    return cast("dict[str, Any]", facts) if isinstance(facts, dict) else {}


def _quoted(value: object) -> str:
    """Quote a value as JSON, so that its end is unambiguous. Protobuf's JSON holds large integers as strings."""
    return value if isinstance(value, str) and value.isdecimal() else json_text(value)
