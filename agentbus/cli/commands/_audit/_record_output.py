"""What a record of an audit log says: a row for people, an object for programs. Pure."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, cast

from agentbus.errors import SchemaMismatch
from agentbus.ledger import Kind, Record
from agentbus.ledger._recording_rules import DECISION
from agentbus.observability._terminal import json_text, printable

from ..._message_decoding import as_text, fields_of
from ..._types._registry import KnownTypes

COLUMNS = ("INDEX", "TIME", "KIND", "FROM", "TO", "TYPE", "ID", "CAUSE", "CONTENT")
NUMBERS = ("INDEX",)
_OWN = "agentbus.wire.v1."
_TALK = {f"{_OWN}Ask": "asks", f"{_OWN}Part": "answers"}
_LISTENERS = "all listeners"
_PLACES = {"any": "any agent", "all": "all agents", "call": "all bidders", "ev": _LISTENERS, "log": _LISTENERS}
"""Who gets a message that is for nobody by name, by the subject's second token."""


def sender(record: Record) -> str:
    """Who has sent the message, or decided; empty if it is not known."""
    return record.peer if record.kind in (Kind.RECEIVED, Kind.DONE) else record.agent


def recipient(record: Record) -> str:
    """The agent that got the message, of an answer the node; empty for no single one."""
    if record.kind is not Kind.SENT:
        return record.agent if record.kind in (Kind.RECEIVED, Kind.DONE) else ""
    tokens = record.subject.split(".")
    return record.peer or (tokens[2] if len(tokens) > 3 and tokens[1] in ("to", "in") else "")


def links(record: Record) -> tuple[str, str]:
    """The record's own id, and that of its cause; empty for none. The id is that of a message, or of a call of a model
    or tool. A decision about a job has none: the job is its cause."""
    if record.type != DECISION:
        return record.message_id, record.cause
    cause = record.cause or _facts(record).get("message", "")  # the latter in records of earlier versions
    return (record.subject, str(cause)) if cause else ("", record.subject)


def content(record: Record, known: KnownTypes) -> object:
    """The payload as JSON has it: the message, or text. None if it is not in the log, or can't be read."""
    if known.get(record.type) is not None:
        try:
            return known.read(record.type, record.payload) if record.payload else None
        except SchemaMismatch:
            return None
    text = as_text(record.payload) if record.payload else None
    if isinstance(text, str) and printable(text) != text and fields_of(record.payload) is not None:
        return None  # a message of an unknown type, whose numbers and lengths happen to be white space
    return text


def words(record: Record, known: KnownTypes) -> str:
    """The payload and the outcome for people."""
    ended = (record.outcome,) if record.outcome else ()
    if not record.payload:
        kept = f"sha256:{record.digest.hex()[:16]}" if record.digest else "not kept"
        return ", ".join((*((f"({record.size} bytes, {kept})",) if record.size else ()), *ended))
    said = content(record, known)
    if record.type == DECISION and (facts := _facts(record)):
        told = [f"{name} {fact}" for name, fact in facts.items() if name != "message" and fact is not None]
        return ", ".join((str(cast("dict[str, Any]", said)["what"]), *told))
    if record.type.startswith(_OWN) and isinstance(said, dict):
        parts = cast("dict[str, Any]", said)
        text = (_quoted(parts.pop("text")),) if "text" in parts else ()
        return ", ".join((*text, *(f"{name} {_quoted(value)}" for name, value in parts.items()), *ended))
    if said is None:
        fields = fields_of(record.payload)
        said = record.payload.hex() if fields is None else {f"{number}": value for number, _, value in fields}
    return ", ".join((said if isinstance(said, str) else _quoted(said), *ended))


def row(index: int, record: Record, known: KnownTypes, longest: int) -> list[str]:
    """The cells of `COLUMNS`, with at most `longest` characters of the payload."""
    own, cause = links(record)
    text = words(record, known)
    return [
        f"{index}",
        time_of(record),
        record.kind.value,
        sender(record),
        _to(record),
        _short(record.type),
        own,
        cause,
        text if len(text) <= longest else f"{text[: longest - 1]}…",
    ]


def as_json(index: int, record: Record, known: KnownTypes) -> Mapping[str, Any]:
    """All that there is of it, for `json.dumps`."""
    own, cause = links(record)
    return {
        "index": index,
        "time": moment(record.at_us),
        "kind": record.kind.value,
        "sender": sender(record),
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
    """A time as ISO 8601 has it; the number, when no calendar has it."""
    try:
        return (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=at_us)).isoformat(timespec="microseconds")
    except OverflowError:
        return f"{at_us} us"


def time_of(record: Record) -> str:
    """When it was, for people: UTC, to the millisecond."""
    return moment(record.at_us).replace("T", " ").removesuffix("+00:00")[:-3]


def sentence(records: Sequence[Record], known: KnownTypes) -> str:
    """What all records of one message say: who has said what to whom, and how that ended."""
    record = max(records, key=lambda each: (bool(each.payload), each.size))
    who, to, kind = sender(record), _to(record), _short(record.type)
    said = words(record, known)
    if record.type == DECISION:
        return f"{who} {said}"
    ended = [each.outcome for each in records if each is not record and each.outcome]
    said = ", ".join(filter(None, (said, *ended)))
    if record.type in _TALK:
        return f"{who} {_TALK[record.type]} {to}: {said}"
    return f"{who}{' to ' if to else ''}{to}: {kind} {said}".rstrip()


def _short(type_name: str) -> str:
    return type_name.removeprefix(_OWN).removeprefix("agentbus.")


def _to(record: Record) -> str:
    """The recipient, or who else gets a message."""
    if (name := recipient(record)) or record.kind is not Kind.SENT:
        return name
    tokens = record.subject.split(".", 3)
    place = _PLACES.get(tokens[1], "") if len(tokens) > 1 else ""
    return f"{place} of {tokens[3]}" if place == _LISTENERS and len(tokens) > 3 else place


def _facts(record: Record) -> Mapping[str, Any]:
    """The reasons of a decision; empty if its payload is none."""
    said = as_text(record.payload)
    facts: object = cast("dict[str, Any]", said).get("facts") if isinstance(said, dict) and "what" in said else None
    return cast("dict[str, Any]", facts) if isinstance(facts, dict) else {}


def _quoted(value: object) -> str:
    """A value in JSON, so that nothing in a text looks like its end. (Large numbers of messages are texts in JSON.)"""
    return value if isinstance(value, str) and value.isdecimal() else json_text(value)
