"""Decode captured messages for display. This module does no I/O.

Frames are unpacked, and known types are converted to JSON. A message of an unknown type is shown as the numbers, wire
types and values of its fields.

Reference: protobuf.dev, "Encoding".
"""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, cast

from google.protobuf.message import DecodeError

from agentbus._support._subjects import type_name
from agentbus._text._terminal_escaping import json_text, printable, printable_lines
from agentbus.declared._wire_format import read_varint
from agentbus.errors import SchemaMismatch
from agentbus.messaging._encoding._inbound_message import PART, PARTS, header, is_json
from agentbus.messaging._encoding._serialization import PLAIN, SEALED, Frame, LastPart, decode_frame, full_name
from agentbus.transports._interface import Headers

from ._message_type_registry import KnownTypes

if TYPE_CHECKING:
    from .._signature_verification import SignatureStatus


Field = tuple[int, str, int | float | str]
"""A field's number, kind (``varint``, ``fixed64``, ``fixed32``, ``text`` or ``bytes``) and value. Bytes are in hex."""
Fields = list[Field]

MAX_FIELDS = 64
"""The maximum number of fields that are listed."""
_SHOWN = 64


def fields_of(body: bytes) -> Fields | None:
    """Return the first `MAX_FIELDS` fields of a message, or None if the bytes are not protobuf."""
    fields: Fields = []
    at = 0
    while at < len(body):
        try:
            key, at = read_varint(body, at)
            field = _field(body, at, key)
        except DecodeError:
            return None
        if field is None:
            return None
        kind, value, at = field
        if len(fields) < MAX_FIELDS:
            fields.append((key >> 3, kind, value))
    return fields


def _field(body: bytes, at: int, key: int) -> tuple[str, int | float | str, int] | None:
    number, wire_type = key >> 3, key & 7
    if not 0 < number < 1 << 29:
        return None
    match wire_type:
        case 0:
            return "varint", *read_varint(body, at)
        case 1 if at + 8 <= len(body):
            return "fixed64", _float(struct.unpack_from("<d", body, at)[0]), at + 8
        case 5 if at + 4 <= len(body):
            return "fixed32", _float(struct.unpack_from("<f", body, at)[0]), at + 4
        case 2:
            length, start = read_varint(body, at)
            end = start + length
            return (*_bytes(body[start:end]), end) if end <= len(body) else None
        case _:
            return None


def _bytes(content: bytes) -> tuple[str, str]:
    try:
        text = content.decode()
    except UnicodeDecodeError:
        text = "\x00"
    if printable(text) == text:
        return "text", text if len(text) <= _SHOWN else f"{text[:_SHOWN]}…"
    shown = content[:_SHOWN].hex()
    return "bytes", shown if len(content) <= _SHOWN else f"{shown}… ({len(content)} bytes)"


def _float(value: float) -> float | str:
    """Convert NaN and infinity to strings, because JSON cannot represent them."""
    return value if math.isfinite(value) else str(value)


SHOWN_BYTES = 32
"""The number of bytes that are shown of an undecodable message."""
_OWN = "agentbus.wire.v1."
"""The prefix of the built-in types. Their names are shown if the subject does not contain them."""
_END = full_name(LastPart)
_TYPE_AT = {"ev": 2, "log": 2, "dead": 2, "to": 3, "any": 2, "all": 2}
"""The index of the subject token that holds the type, by the subject's second token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DecodedMessage:
    """One captured message, decoded as far as possible.

    Attributes:
        type: the full protobuf name, or empty if it is unknown.
        id: ``sender:epoch:sequence``, or empty for a message from a plain NATS client.
        answers: for a reply, the sequence number of the request, or 0 if it is unknown.
        part: the chunk number in a streaming reply, or 0 for other messages.
        parts: the total number of chunks at the end of a streaming reply, and otherwise None.
        message: the JSON value or the text, or None if the message cannot be decoded.
        fields: for an unknown type, the number, kind and value of each field. None if the bytes are not protobuf.
        note: why it was not decoded.
        body: the bytes of the message, without its frame.
        signature: the result of the signature check, or None if there was no check.
    """

    subject: str
    type: str
    source: str = ""
    id: str = ""
    time_us: int = 0
    answers: int = 0
    part: int = 0
    parts: int | None = None
    reply: str = ""
    message: object = None
    fields: Fields | None = None
    note: str = ""
    body: bytes = b""
    headers: Mapping[str, str] | None = None
    signature: SignatureStatus | None = None

    def as_json(self) -> dict[str, Any]:
        """Return all available fields for JSON output."""
        result: dict[str, Any] = {"subject": self.subject, "type": self.type, "source": self.source, "id": self.id}
        result |= {"time_us": self.time_us, "answers": self.answers, "part": self.part}
        result |= {"reply": self.reply, "headers": dict(self.headers or {})}
        result = {key: value for key, value in result.items() if value or key in ("subject", "type")}
        if self.parts is not None:
            result["parts"] = self.parts
        result["bytes"] = len(self.body)
        if self.signature is not None:
            result["signature"] = self.signature.as_json()
        if self.note:
            result |= {"note": self.note, "hex": self.body[:SHOWN_BYTES].hex()}
            if self.fields is not None:
                result["fields"] = self.fields
        else:
            result["message"] = self.message
        return result

    def as_text(self) -> str:
        """Format the message on one line."""
        to = f" to request {self.answers}" if self.answers else ""
        if self.parts is not None:
            return f"end of the answer{to}, parts: {self.parts}"
        return f"part {self.part}{to}  {self._content_text()}" if self.part else self._content_text()

    def _content_text(self) -> str:
        if not self.note:
            own = self.type.startswith(_OWN) and type_in(self.subject) != self.type
            text = json_text(self.message)
            return f"{self.type.removeprefix(_OWN)} {text}" if own else text
        shown = self.body[:SHOWN_BYTES].hex() + ("…" if len(self.body) > SHOWN_BYTES else "")
        dump = " ".join(
            f"{number}:{value!r}" if kind == "text" else f"{number}:{value}"
            for number, kind, value in self.fields or ()
        )
        return f"({self.note}; {len(self.body)} bytes) {dump or shown}".rstrip()


def open_body(
    subject: str,
    body: bytes,
    reply: str,
    headers: Headers | None,
    known: KnownTypes,
    look: Callable[[str, bytes, str], tuple[bytes, SignatureStatus]] | None = None,
) -> list[DecodedMessage]:
    """Decode the messages in a received body. Invalid input never raises an exception.

    Args:
        look: unpacks and verifies a signed frame, given its subject, bytes and reply subject.
    """
    if look is None:
        return _opened(subject, body, reply, headers, known)
    inner, signature = look(subject, body, reply)
    if body[:2] == SEALED and inner:
        inner = PLAIN + inner
    elif body[:2] == SEALED:
        inner = body
    return [replace(seen, signature=signature) for seen in _opened(subject, inner, reply, headers, known)]


def _opened(subject: str, body: bytes, reply: str, headers: Headers | None, known: KnownTypes) -> list[DecodedMessage]:
    if body[:2] == SEALED:
        return [_undecoded(subject, "a sealed frame", body, reply=reply, headers=headers)]
    if body[:2] == PLAIN:
        return _frame(subject, body, reply, headers, known)
    if body[:1] == b"\x00":
        return [_undecoded(subject, "a frame of an unknown version", body, reply=reply, headers=headers)]
    return [_foreign(subject, body, reply, headers, known)]


def type_in(subject: str) -> str:
    """Return the type name in an agentbus subject, or an empty string."""
    tokens = subject.split(".")
    at = _TYPE_AT.get(tokens[1], 0) if len(tokens) > 1 else 0
    return type_name(tokens[at]) if 0 < at < len(tokens) else ""


def _frame(subject: str, body: bytes, reply: str, headers: Headers | None, known: KnownTypes) -> list[DecodedMessage]:
    try:
        frame = decode_frame(body[2:])
    except SchemaMismatch as error:
        return [_undecoded(subject, str(error), body, reply=reply, headers=headers)]
    return [_framed(frame, index, subject, reply, headers, known) for index in range(len(frame.payloads))]


def _framed(
    frame: Frame, index: int, subject: str, reply: str, headers: Headers | None, known: KnownTypes
) -> DecodedMessage:
    payload = frame.payloads[index]
    part = frame.parts[index] if frame.parts else None
    seen = DecodedMessage(
        subject=subject,
        source=frame.sources[index] if frame.sources else frame.source,
        id=str(frame.message_id(index)),
        time_us=frame.time_us,
        answers=frame.answers[index] if frame.answers else 0,
        part=part or 0,
        reply=reply,
        body=payload,
        headers=headers,
        **_decoded(frame.type if part != 0 else _END, payload, known),
    )
    if part == 0 and isinstance(seen.message, dict):
        return replace(seen, parts=cast("dict[str, int]", seen.message).get("parts", 0))
    return seen


def _foreign(subject: str, body: bytes, reply: str, headers: Headers | None, known: KnownTypes) -> DecodedMessage:
    kind = type_in(subject)
    content_fields: dict[str, Any] = {"type": kind}
    text = as_text(body)
    if is_json(headers) or not known.get(kind):
        content_fields |= {"message": text} if text is not None else _unknown(kind, body)
    else:
        content_fields = _decoded(kind, body, known)
    part, parts = (_number(header(headers or {}, name)) for name in (PART, PARTS))
    return DecodedMessage(
        subject=subject, reply=reply, body=body, headers=headers, part=part or 0, parts=parts, **content_fields
    )


def _number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else None


def _decoded(kind: str, payload: bytes, known: KnownTypes) -> dict[str, Any]:
    if known.get(kind) is None:
        return _unknown(kind, payload)
    try:
        return {"type": kind, "message": known.read(kind, payload)}
    except SchemaMismatch as error:
        return {**_unknown(kind, payload), "note": str(error)}


def _unknown(kind: str, payload: bytes) -> dict[str, Any]:
    note = f"type {kind} is not known here" if kind else "of no known type"
    return {"type": kind, "note": note, "fields": fields_of(payload)}


def _undecoded(subject: str, note: str, body: bytes, *, reply: str, headers: Headers | None) -> DecodedMessage:
    return DecodedMessage(subject=subject, type="", note=note, body=body, reply=reply, headers=headers)


def as_text(body: bytes) -> object:
    """Return the body as a JSON value or as text, or None if it is neither."""
    try:
        text = body.decode()
    except UnicodeDecodeError:
        return None
    try:
        return cast("object", json.loads(text, parse_constant=str))
    except ValueError, RecursionError:
        return text if printable_lines(plain := text.replace("\r", "")) == plain else None
