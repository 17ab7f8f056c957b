"""Finds the events whose handlers must keep their agent's name in the keys of their receivers.

The receivers of a durable handler's messages leave the sender's name out of their keys, because an agent with another
name may take over. Work that was stored before the migration to format 8 must keep its keys, which include the name.
The exception is a consumer for which format 7 has stored an earlier time, in
``{realm}.seen.{node}.reader.keys.{consumer}``.
"""

from __future__ import annotations

from ...errors import Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...transports._format_version import migration_time_s

MAX_DIGITS = 20


async def shared_keys_since_s(bus: Bus, streams: DurableStreams, consumer: str) -> float:
    """Return the storage time of the first events that omit the name. Raises `StorageFailed` or `NotConnected`."""
    migrated_s = migration_time_s(bus.transport)
    if not migrated_s:
        return 0.0
    try:
        await streams.ensure_seen()
        stored = await bus.transport.last(streams.seen, f"{bus.subjects.realm}.seen.*.reader.keys.{consumer}")
    except Unauthorized:
        return migrated_s
    if stored is None or not stored.body.isdigit():  # Any member can write a record, which must not prevent a start.
        return migrated_s
    return min(migrated_s, int(stored.body[:MAX_DIGITS]))
