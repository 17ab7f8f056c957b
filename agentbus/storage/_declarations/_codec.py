"""The stored form of a history of declarations."""

from __future__ import annotations

from ...wire.v1.declarations_pb2 import DeclarationHistory
from ._model import Declaration, History, Reader


def encode_history(history: History) -> bytes:
    """Return the bytes to store with the state."""
    stored = DeclarationHistory()
    for each in history:
        readers = stored.declarations.add(kind=each.kind, version=each.version, fields=each.fields).readers
        for reader in each.readers:
            readers.add(type=reader.type, topic=reader.topic, durable=reader.durable, method=reader.method)
    return stored.SerializeToString(deterministic=True)


def decode_history(stored: bytes) -> History:
    """The inverse of `encode_history`. No bytes are an empty history."""
    return tuple(
        Declaration(
            kind=each.kind,
            version=each.version,
            readers=tuple(Reader(one.type, one.topic, one.durable, one.method) for one in each.readers),
            fields=each.fields,
        )
        for each in DeclarationHistory.FromString(stored).declarations
    )
