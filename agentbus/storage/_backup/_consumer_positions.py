"""Saves and restores the positions of durable consumers separately from their stream's snapshot.

The log's consumers must be saved before the moment of the backup, and its events afterwards. A cluster also aborts a
snapshot with consumers if any consumer does not answer, such as a temporary consumer on a server that is down.

A position is the sequence number up to which all messages are acknowledged. A single server's snapshot also records
the acknowledgements beyond that number, so a restore keeps the snapshot's consumer if it has not moved meanwhile.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ..._concurrency._retry import retry
from ...transports._backup_notice import BACKUP_NOTICE
from ...transports.nats._jetstream import CONSUMER_MISSING, ApiError
from ...transports.nats._paging import list_entries
from ...transports.nats._snapshots import READY_S, Json, call
from ...transports.nats._transport import NatsTransport

ELECTION_S = 30.0
"""Seconds to wait for a consumer that does not answer, and that may be durable."""
_TEMPORARY = re.compile(r"[0-9a-f]{16}")
"""The names that agentbus gives to its temporary consumers."""


async def durable_consumers(transport: NatsTransport, stream: str, warn: Callable[[str], None]) -> list[Json]:
    """Return the configuration, the position and the number of open deliveries of each durable consumer."""
    now = asyncio.get_running_loop().time
    deadline_s = now() + ELECTION_S
    found: dict[str, Json] = {}
    while True:
        consumers, missing = await list_entries(partial(call, transport, f"CONSUMER.LIST.{stream}"), "consumers")
        found |= {each["name"]: each for each in consumers}
        silent = sorted(name for name in missing if name not in found and not _TEMPORARY.fullmatch(name))
        if not silent or now() >= deadline_s:
            break
        await asyncio.sleep(0.2)
    if silent:
        warn(
            f"Warning: the backup lacks these consumers of {stream}, which did not answer: {', '.join(silent)}. After "
            "a restore, they start with the oldest message. Start all servers, and take another backup."
        )
    return [_summary(each) for each in found.values() if not _is_temporary(each["config"])]


def _is_temporary(config: Json) -> bool:
    return not config.get("durable_name") and bool(config.get("inactive_threshold"))


def _summary(info: Json) -> Json:
    return {
        "name": info["name"],
        "config": info["config"],
        "position": info["ack_floor" if info["num_ack_pending"] else "delivered"]["stream_seq"],
        "delivered": info["delivered"]["stream_seq"],
        "open": info["num_ack_pending"],
    }


async def restore_consumers(transport: NatsTransport, stream: str, saved: list[Json]) -> None:
    """Give a restored stream exactly the consumers that `durable_consumers` has returned. Raises `StorageFailed`."""
    wanted = {each["name"]: each for each in saved}
    consumers, _ = await list_entries(partial(call, transport, f"CONSUMER.LIST.{stream}"), "consumers")
    for each in consumers:
        if each["config"].get("description") == BACKUP_NOTICE:  # A single server's snapshot contains it.
            with suppress(ApiError):  # It may have expired meanwhile.
                await call(transport, f"CONSUMER.DELETE.{stream}.{each['name']}")
    for restored in await durable_consumers(transport, stream, lambda _: None):
        name = restored["name"]
        if name in wanted and all(restored[key] == wanted[name][key] for key in ("position", "delivered", "open")):
            del wanted[name]
        else:
            await call(transport, f"CONSUMER.DELETE.{stream}.{name}")
    for consumer in wanted.values():
        await _create(transport, stream, consumer)


async def _create(transport: NatsTransport, stream: str, consumer: Json) -> None:
    name = f"{stream}.{consumer['name']}"
    start = consumer["position"] + 1
    config: Json = consumer["config"] | {"num_replicas": 0}  # as many as the stream has
    can_reset = config["deliver_policy"] == "all"  # Only other clients use other policies.
    if not can_reset:
        config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": start, "opt_start_time": None}
    await call(transport, f"CONSUMER.CREATE.{name}", {"stream_name": stream, "config": config})
    if can_reset and start > 1:
        await retry(
            partial(call, transport, f"CONSUMER.RESET.{name}", {"seq": start}),
            ApiError,
            delay_s=0.1,
            timeout_s=READY_S,
            only_if=lambda error: error.number == CONSUMER_MISSING,  # Not every server knows the consumer yet.
        )
