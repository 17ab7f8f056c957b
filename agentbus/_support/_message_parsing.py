"""Parses protobuf messages from other processes or from storage."""

from __future__ import annotations

from google.protobuf.message import DecodeError, Message

from ..errors import AgentBusError, SchemaMismatch


def parse_message[M: Message](
    kind: type[M], data: bytes, error_type: type[AgentBusError] = SchemaMismatch, text: str = ""
) -> M:
    """Return the message in `data`. Invalid bytes raise `error_type` with `text`, which by default names `kind`."""
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise error_type(text or f"not a {kind.DESCRIPTOR.full_name}: {error}") from None
