"""Detects that a release would misread a message that a step has returned.

An outcome has the fields of each message type in it. Unlike an event, it can therefore be compared exactly, both when
a release starts and in each replay. The replay needs the check too, because an old copy can store further results
after the new release has started.

Version 0.5.0 has stored only the field numbers that are derived from names.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from ..declared._class_parser import number_of
from ..declared._descriptor_compatibility import is_repeated, map_fields
from ..declared._field_lists import fields_of
from ..runtime._durable._codec import EventFields, OutcomeFields
from ..runtime._durable._event_fields import known_descriptor
from ..runtime._durable._field_history import FieldChanges, can_change
from ..storage._declarations import Refusal
from ._codec import StepOutcome

MAX_FIELD_BYTES = 1 << 22


class SerializedReply(bytes):
    """A reply that a step stores as bytes, because the replay knows its class."""

    type_name: str

    @classmethod
    def of(cls, reply: Message) -> SerializedReply:
        result = cls(reply.SerializeToString())
        result.type_name = reply.DESCRIPTOR.full_name
        return result


def with_fields(outcome: bytes, value: object) -> bytes:
    """Add the fields of the application's messages to an outcome. `value` is the value that the outcome encodes."""
    added = OutcomeFields(raw_type=value.type_name if isinstance(value, SerializedReply) else "")
    for name in {name for name, _ in _stored_messages(outcome, added.raw_type)}:
        if (descriptor := known_descriptor(name)) is not None and can_change(descriptor):
            added.fields[name] = _compressed_fields(descriptor)
    return outcome + added.SerializeToString(deterministic=True) if added.fields else outcome


def result_types(outcome: bytes) -> list[Any]:
    """Return the descriptors of the types that `with_fields` has added."""
    return [known_descriptor(name) for name in OutcomeFields.FromString(outcome).fields]


def misread_outcome(outcome: bytes) -> Refusal | None:
    """Return why this release would misread a message in an outcome."""
    added = OutcomeFields.FromString(outcome)
    changes = {name: _changes(fields, known_descriptor(name)) for name, fields in added.fields.items()}
    if changes and not any(changes.values()):
        return None
    for name, stored in _stored_messages(outcome, added.raw_type):
        change = changes.get(name)
        refusal = change.misread(stored.raw or stored.message.message) if change else _lost_derived_number(stored)
        if refusal is not None:
            return Refusal(f"it has messages of {name}, and {refusal.cause}", refusal.remedy)
    return None


def _stored_messages(outcome: bytes, raw_type: str) -> Iterator[tuple[str, StepOutcome]]:
    """Yield the type and the encoded form of each message in an outcome."""
    stored = StepOutcome.FromString(outcome)
    if raw_type or stored.HasField("message"):
        yield raw_type or stored.message.type, stored
    parts: list[Any] = [json.loads(stored.tagged)] if '"binary"' in stored.tagged else []
    for part in parts:
        if part.__class__ is list:
            parts += part
        elif part.__class__ is dict and part.keys() == {"binary"} and part["binary"].__class__ is str:
            with suppress(ValueError, DecodeError):  # It is the string in a dataclass's only field, named "binary".
                yield from _stored_messages(b64decode(part["binary"]), "")
        elif part.__class__ is dict:
            parts += part.values()


@lru_cache(1024)
def _compressed_fields(descriptor: Any) -> bytes:
    return zlib.compress(EventFields(fields=fields_of(descriptor)).SerializeToString(deterministic=True))


@lru_cache(1024)
def _changes(compressed: bytes, descriptor: Any) -> FieldChanges | None:
    if descriptor is None:  # Decoding reports the missing type.
        return None
    fields = EventFields.FromString(zlib.decompressobj().decompress(compressed, MAX_FIELD_BYTES))
    return FieldChanges(fields, descriptor)


# -- results of version 0.5.0 ------------------------------------------------------------------------------------------


def _lost_derived_number(stored: StepOutcome) -> Refusal | None:
    """Look for a message that has both a new field and a stored value that belongs to no field."""
    old = set(stored.derived_numbers)
    if not old or (descriptor := known_descriptor(stored.message.type)) is None:
        return None
    with suppress(DecodeError):  # Decoding reports a changed type.
        for message in _messages_in(GetMessageClass(descriptor).FromString(stored.message.message)):
            unknown: Any = UnknownFieldSet(message)
            lost = [each.field_number for each in unknown if each.field_number in old]
            derived = (each for each in message.DESCRIPTOR.fields if each.number == number_of(each.name))
            added = [each.name for each in derived if each.number not in old]
            if lost and added:
                return Refusal(
                    f"{message.DESCRIPTOR.name} has the field {added[0]!r} instead of a stored field",
                    f"If you have renamed that field, keep its number with `field(number={lost[0]})`.",
                )
    return None


def _messages_in(message: Any) -> Iterator[Any]:
    yield message
    for field, value in message.ListFields():
        members = value.values() if map_fields(field) else value
        for member in members if is_repeated(field) else [value]:
            if isinstance(member, Message):
                yield from _messages_in(member)
