"""Adapts the limits of restored event streams to the backup's age and the available storage.

**Age.** Restored messages keep their storage times, so the server would drop the waiting events of an old backup at
once. The age limit is raised by the age of the backup, which leaves each event the time that it had left.

**Size.** A server reserves a stream's whole ``max_bytes``, however little the stream holds. The large streams are
therefore restored with the room that their data needs, and get their limits back when all other streams exist.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from math import ceil

from ...transports.nats._jetstream import ApiError
from ...transports.nats._snapshots import Json, call
from ...transports.nats._stream_configuration import nanoseconds
from ...transports.nats._transport import NatsTransport
from ._file import BackupReader, SavedStream
from ._saving import is_outbox
from ._uploading import NO_ROOM

SPARE_BYTES = 64 << 20
"""The minimum free space for new messages in a large stream."""
RECORD_BYTES = 1024
"""An allowance for the subject and the headers of a replayed message."""


def _kind(backup: BackupReader, stream: SavedStream) -> str:
    return stream.name.removeprefix(f"agentbus_{backup.origin.realm}_")


def _oldest_age_s(stream: SavedStream, now_s: float) -> float:
    return now_s - datetime.fromisoformat(stream.state["first_ts"]).timestamp() if stream.state["messages"] else 0.0


def age_limits(backup: BackupReader, now_s: float, warn: Callable[[str], None]) -> dict[str, int]:
    """Return the raised ``max_age`` by stream. Nothing is raised while all messages have half of their time left."""
    streams = {_kind(backup, stream): stream for stream in backup.streams}
    limited = {kind: stream for kind, stream in streams.items() if stream.config["max_age"]}
    expiring = {
        kind
        for kind, stream in limited.items()
        if re.fullmatch(r"log|dead|shard_.+", kind)
        and 2 * nanoseconds(_oldest_age_s(stream, now_s)) > stream.config["max_age"]
    }
    if "log" in expiring and "content" in limited:  # A payload must outlive its event.
        expiring.add("content")
    extra = nanoseconds(max(1, ceil(now_s - backup.ended_s)))
    limits: dict[str, int] = {}
    for stream in (limited[kind] for kind in sorted(expiring)):
        limits[stream.name] = stream.config["max_age"] + extra
        warn(
            f"The age limit of {stream.name} was raised from {stream.config['max_age'] / 1e9:,.0f} s to "
            f"{limits[stream.name] / 1e9:,.0f} s, so that waiting messages do not expire because of the backup's age. "
            "You can lower it when the nodes have caught up."
        )
    return limits


def initial_size(backup: BackupReader, stream: SavedStream) -> int:
    """Return the ``max_bytes`` with which a stream is created."""
    if is_outbox(backup.origin.realm, stream.name):
        return min(stream.config["max_bytes"], SPARE_BYTES)
    if (kind := _kind(backup, stream)) not in ("log", "content", "seen"):
        return stream.config["max_bytes"]
    changes = sum(len(change.body) + RECORD_BYTES for change in backup.changes(stream))
    if kind == "seen":  # It keeps the records that were removed during the backup.
        return max(stream.config["max_bytes"], stream.state["bytes"] + changes)
    return min(stream.config["max_bytes"], stream.state["bytes"] + changes + SPARE_BYTES)


async def enlarge(transport: NatsTransport, stream: SavedStream, warn: Callable[[str], None]) -> int:
    """Raise a restored stream's ``max_bytes`` towards the saved value as far as there is room, and return it."""
    config: Json = (await call(transport, f"STREAM.INFO.{stream.name}"))["config"]
    size: int = stream.config["max_bytes"]
    while size > config["max_bytes"]:
        try:
            await call(transport, f"STREAM.UPDATE.{stream.name}", config | {"max_bytes": size})
            break
        except ApiError as error:
            if error.number not in NO_ROOM:
                raise
            size = max(config["max_bytes"], size // 2)
    if size < stream.config["max_bytes"]:
        warn(
            f"Warning: {stream.name} is complete, but the servers have room for a size limit of only {size >> 20:,} "
            f"MiB instead of {stream.config['max_bytes'] >> 20:,} MiB. Give them more storage, and raise the limit."
        )
    return size
