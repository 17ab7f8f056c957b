"""Undoes the side effect of reading a missing key from a protobuf map, which inserts the key with an empty value."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from ..declared._descriptor_compatibility import map_fields


def undo_lookups(message: Message, before: Message) -> bool:
    """Remove the empty map entries that `before` lacks, at any depth. Return whether there were any."""
    earlier: dict[Any, Any] = dict(before.ListFields())
    found = False
    for field, value in message.ListFields():
        if map_fields(field):
            found |= _undo_in_map(value, earlier.get(field, {}))
        elif isinstance(value, Message):
            if undo_lookups(value, earlier.get(field, type(value)())):
                found = True
                if field not in earlier and not value.ByteSize():  # The lookup has created the enclosing message too.
                    message.ClearField(field.name)
        elif field.message_type is not None:
            for item, earlier_item in zip(value, earlier.get(field, ()), strict=False):
                found |= undo_lookups(item, earlier_item)
    return found


def _undo_in_map(entries: Any, before: Any) -> bool:
    found = False
    for key, value in list(entries.items()):
        if isinstance(value, Message):
            found |= undo_lookups(value, before[key] if key in before else type(value)())
            is_empty = not value.ByteSize()
        else:
            is_empty = not value
        if is_empty and key not in before:
            del entries[key]
            found = True
    return found
