"""Enlarge the streams that hold the records of seen events.

Each deployment brings new keys and node names, and therefore new records. A record must stay until its signatures
expire, so the size that a realm needs depends on its deployments in a month. The broker reserves a stream's limit, so
the stream starts small and doubles. Merging the records of retired nodes would need the right to write under another
node's name, and would still leave the records of each retired key.
"""

from __future__ import annotations

from ...transports._extensions import extensions_of
from ...transports._interface import Transport
from ...transports._stream_specs import StreamSpec, WriteRefused

MAX_BYTES = 4 << 30
"""Growth ends here, so that a faulty member cannot take all of the realm's storage."""


async def grow_if_half_full(transport: Transport, spec: StreamSpec) -> None:
    """Raise the limit of a stream that is half full, as far as the storage allows, unless a user has set the limit.

    Args:
        spec: The stream's default settings.

    Raises:
        AgentBusError: The stream cannot be read or changed, or the servers have no room.
    """
    await grow_stream_if_half_full(transport, spec.name, spec.limits.max_bytes)


async def grow_stream_if_half_full(transport: Transport, stream: str, default_bytes: int) -> None:
    """Like `grow_if_half_full`, for a stream whose other settings are not known."""
    sizing = extensions_of(transport).stream_sizing(stream, default_bytes)
    if sizing is None or (size := await sizing.read()) is None:
        return
    if size.is_default and size.limit < MAX_BYTES and size.used >= size.limit // 2:
        try:
            await sizing.raise_default(min(MAX_BYTES, 2 * size.limit))
        except WriteRefused:
            await sizing.raise_default(min(MAX_BYTES, size.limit + size.limit // 8))
