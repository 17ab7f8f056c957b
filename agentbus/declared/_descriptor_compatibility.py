"""Descriptor queries that hide the differences between the supported versions of protobuf."""

from __future__ import annotations

from typing import Any

TIMESTAMP = "google.protobuf.Timestamp"
OWN_JSON_FORM = frozenset(
    f"google.protobuf.{name}" for name in ("Any", "Duration", "FieldMask", "ListValue", "Struct", "Timestamp", "Value")
)
"""Types that protobuf's JSON mapping does not write as an object of their fields. The wrappers are such types, too."""


def is_repeated(field: Any) -> bool:
    """Whether the field is a list or a map."""
    return field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED


def map_fields(field: Any) -> tuple[Any, Any] | None:
    """The descriptors of a map's key and value, or None if the field is not a map."""
    entry = field.message_type
    if entry is None or not entry.GetOptions().map_entry:
        return None
    return entry.fields_by_name["key"], entry.fields_by_name["value"]


def extensions_of(descriptor: Any) -> dict[str, Any]:
    """The known extensions of a proto2 message, by their keys in protobuf's JSON mapping, such as ``[rail.train]``."""
    if not descriptor.extension_ranges:
        return {}
    extensions = sorted(descriptor.file.pool.FindAllExtensions(descriptor), key=lambda each: each.number)
    return {f"[{each.full_name}]": each for each in extensions}


def fields_by_json_name(descriptor: Any) -> dict[str, Any]:
    """The fields and the known extensions of a message, by their keys in protobuf's JSON mapping."""
    return {field.json_name: field for field in descriptor.fields} | extensions_of(descriptor)


def is_wrapper(descriptor: Any) -> bool:
    """Whether the type holds a single value, as ``StringValue`` does."""
    return descriptor.file.name == "google/protobuf/wrappers.proto"
