"""The entries of maps in the order in which their message has them. protobuf forgets it, and gives another each time.
Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, cast

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import Descriptor
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet


def in_order(kind: type[Message], payload: bytes, value: object) -> object:
    """The JSON value of a message of that type, with its maps in the order of the payload."""
    descriptor = cast("Descriptor", kind.DESCRIPTOR)
    if not isinstance(value, dict) or not _has_maps(descriptor):
        return cast("object", value)
    told = cast("dict[str, Any]", value)
    parts = list(_parts(payload))
    for field in descriptor.fields:
        if field.message_type is None or field.json_name not in told:
            continue
        inner = message_factory.GetMessageClass(field.message_type)
        bodies = [body for number, body in parts if number == field.number]
        shown: Any = told[field.json_name]
        if field.message_type.GetOptions().map_entry:
            names = dict.fromkeys(name for body in bodies if (name := _key(inner, body)) in shown)
            told[field.json_name] = {name: shown[name] for name in (*names, *(shown.keys() - names.keys()))}
        elif isinstance(shown, list):
            pairs = zip(bodies, cast("list[object]", shown), strict=False)
            told[field.json_name] = [in_order(inner, body, each) for body, each in pairs]
        else:
            told[field.json_name] = in_order(inner, b"".join(bodies), shown)
    return told


@lru_cache(maxsize=1024)
def _has_maps(descriptor: Descriptor) -> bool:
    """Whether a message of the type has maps to order, its parts included. Types of protobuf's own have other JSON."""
    found, waiting = {descriptor}, [descriptor]
    while waiting:
        for field in waiting.pop().fields:
            inner = field.message_type
            if inner is None or inner in found or inner.full_name.startswith("google.protobuf."):
                continue
            if inner.GetOptions().map_entry:
                return not descriptor.full_name.startswith("google.protobuf.")
            found.add(inner)
            waiting.append(inner)
    return False


def _parts(payload: bytes) -> Iterator[tuple[int, bytes]]:
    """The fields that have bytes, by number, in their order."""
    for field in UnknownFieldSet(Empty.FromString(payload)):
        if isinstance(field.data, bytes):
            yield field.field_number, field.data


def _key(entry: type[Message], body: bytes) -> str:
    """The key of a map's entry, as JSON has it."""
    told = json_format.MessageToDict(entry.FromString(body), always_print_fields_with_no_presence=True)
    key = told["key"]
    return str(key).lower() if isinstance(key, bool) else str(key)
