"""Enlarge the streams that hold the records of seen events.

Each deployment brings new keys and node names, and therefore new records. A record must stay until its signatures
expire, so the size that a realm needs depends on its deployments in a month. The broker reserves a stream's limit, so
the stream starts small and doubles. Merging the records of retired nodes would need the right to write under another
node's name, and would still leave the records of each retired key.
"""

from __future__ import annotations

from dataclasses import replace

from ..._support._storage_defaults import REPLICAS, STORAGE_S
from ...transports._domains import DomainTransport
from ...transports._interface import Inspecting, Transport
from ...transports._stream_specs import StreamSpec, WriteRefused

MAX_BYTES = 4 << 30
"""Growth ends here, so that a faulty member cannot take all of the realm's storage."""
_GROWN_TO = "agentbus-records-grown-to"
"""The metadata that distinguishes a grown limit from a limit that a user has set."""


async def grow_if_half_full(
    transport: Transport, spec: StreamSpec, *, keep_custom_limit: bool = False, timeout_s: float = STORAGE_S
) -> None:
    """Raise the limit of a stream that is half full, as far as the storage allows.

    Args:
        spec: The stream's default settings.
        keep_custom_limit: Whether a limit that a user has set stays as it is.

    Raises:
        AgentBusError: The stream cannot be read or changed, or the servers have no room.
    """
    if not isinstance(transport, Inspecting):
        return
    state = await transport.stream_state(spec.name, timeout_s=timeout_s)
    limit = state.limits.max_bytes
    if not 0 < limit < MAX_BYTES or state.size < limit // 2:
        return
    if keep_custom_limit and limit != spec.limits.max_bytes and not await _has_grown_to(transport, spec.name, limit):
        return
    try:
        await transport.ensure_stream(_resized(spec, max(2 * limit, int(spec.limits.max_bytes))), timeout_s=timeout_s)
    except WriteRefused:
        await transport.ensure_stream(_resized(spec, limit + limit // 8), timeout_s=timeout_s)


async def _has_grown_to(transport: Transport, stream: str, limit: int) -> bool:
    layout = await transport.stream_layout(stream) if isinstance(transport, DomainTransport) else None
    return layout is not None and layout.metadata.get(_GROWN_TO) == str(limit)


def _resized(spec: StreamSpec, size: int) -> StreamSpec:
    size = min(size, MAX_BYTES)
    limits = replace(spec.limits, max_bytes=size, replicas=REPLICAS)
    return replace(spec, limits=limits, metadata={_GROWN_TO: str(size)}, exact=True)
