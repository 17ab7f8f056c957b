"""Upload a snapshot to servers with ``sync_interval: always``, so that it neither stalls nor stays in their caches.

Restored messages bypass the Raft log, and JetStream has no call that flushes a stream. This module relies on the
following behavior of nats-server:

* Version 2.15 flushes each message of a stream with one replica, which is slow. It flushes a replicated stream only
  when the number of replicas changes, and when a replica has caught up. A cluster therefore receives the snapshot with
  two replicas, and then drops one of them. A single server receives the snapshot in small blocks.
* A snapshot of version 2.14 consists of files, which the receiving server never flushes. A replica that copies the
  messages does flush them, so the cluster keeps that replica.
* The server that has received a snapshot with two replicas cannot go to one replica and then add others. This is a
  second reason to keep the copy.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from statistics import median

from ..._concurrency._retry import retry
from ...errors import StorageFailed
from ...transports.nats._jetstream import STREAM_MISSING, ApiError
from ...transports.nats._snapshots import (
    READY_S,
    TRY_S,
    Json,
    call,
    list_all,
    request,
    restore_snapshot,
    until_replicated,
)
from ...transports.nats._transport import NatsTransport
from ._small_blocks import small_blocks

PATIENCE_S = 2.0
"""The longest time that a server should need for one block. It gives up after 5 s."""
BLOCK_BYTES, MESSAGE_BYTES = 1 << 20, 32
"""The size of a snapshot's blocks, and the least size of a message in a block."""
FEW = 100
"""Flushing this many messages takes less time than changing the number of replicas."""
NO_ROOM = (10002, 10005, 10023, 10047)


async def time_of_a_write(transport: NatsTransport, subject: str) -> float:
    """Store some empty messages, and return the seconds that the server needs for each, without the round trip."""

    async def timed(further: int) -> float:
        began_s = asyncio.get_running_loop().time()
        for _ in range(further):
            transport.send(subject, b"")
        await request(transport, subject, b"")
        return asyncio.get_running_loop().time() - began_s

    round_trip_s = min([await timed(0) for _ in range(3)])
    # One delay on a busy machine must not look like a slow disk, because small blocks are slow for a large log.
    return (median([await timed(FEW) for _ in range(3)]) - round_trip_s) / FEW


async def upload(
    transport: NatsTransport,
    config: Json,
    state: Json,
    chunks: Callable[[], Iterable[bytes]],
    *,
    of_files: bool,
    write_s: float,
) -> Json:
    """Create a stream with one replica from a snapshot, and return its state. Raises `StorageFailed`.

    Args:
        of_files: Whether the snapshot is from nats-server 2.14.
        write_s: The result of `time_of_a_write`.
    """
    name, single = config["name"], config | {"num_replicas": 1}
    if transport.clustered and (state["last_seq"] if of_files else state["messages"] > FEW):
        try:
            restored = await _send(transport, config | {"num_replicas": 2}, state, chunks())
        except ApiError as error:
            if config["num_replicas"] > 1 or error.number not in NO_ROOM:
                raise
        else:
            await until_replicated(transport, name)
            await until_flushed(transport, name)  # This makes the copy the leader, and the leader's replica stays.
            await call(transport, f"STREAM.UPDATE.{name}", single)
            await _until_single(transport, name, restored["last_seq"])
            return restored
    parts = chunks()
    if not of_files and write_s * min(state["messages"], BLOCK_BYTES / MESSAGE_BYTES) > PATIENCE_S / 2:
        parts = small_blocks(parts, min(1 << 16, MESSAGE_BYTES * (1 + int(PATIENCE_S / 4 / write_s))))
    return await _send(transport, single, state, parts)


async def until_flushed(transport: NatsTransport, name: str) -> None:
    """Wait until the followers have flushed the messages that they have copied. The last follower becomes the leader.

    A follower applies no entry of the Raft log before that flush, but only a leader reports that it has applied an
    entry. Each follower therefore leads for one purge that matches nothing.
    """

    async def lead(server: str) -> None:
        if (await call(transport, f"STREAM.INFO.{name}"))["cluster"].get("leader") != server:
            wanted = {"placement": {"preferred": server}}
            await request(transport, f"$JS.API.STREAM.LEADER.STEPDOWN.{name}", wanted, timeout_s=TRY_S)
            raise StorageFailed(f"stream {name!r}: server {server} did not become its leader. Start all servers.")

    stream = await call(transport, f"STREAM.INFO.{name}")
    for follower in stream.get("cluster", {}).get("replicas", ()) if stream["state"]["last_seq"] else ():
        await retry(partial(lead, follower["name"]), (StorageFailed,), delay_s=0.3, timeout_s=READY_S)
        if not stream["config"].get("deny_purge"):
            await call(transport, f"STREAM.PURGE.{name}", {"filter": "agentbus.matches-nothing", "seq": 1})


async def _send(transport: NatsTransport, config: Json, state: Json, chunks: Iterable[bytes]) -> Json:
    """Restore a snapshot. Wait until a cluster knows its consumers, so that their replicas follow the stream's."""

    async def parts() -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk

    restored = await restore_snapshot(transport, config, state, parts())
    for _ in range(50 if transport.clustered else 0):  # A temporary consumer may have expired already.
        if await _count_consumers(transport, config["name"]) >= restored["consumer_count"]:
            break
        await asyncio.sleep(0.1)
    return restored


async def _count_consumers(transport: NatsTransport, name: str) -> int:
    """Ask the cluster's leader, which may record a new stream only after another server has restored that stream."""
    names = await retry(
        partial(call, transport, f"CONSUMER.NAMES.{name}"),
        ApiError,
        delay_s=0.1,
        timeout_s=READY_S,
        only_if=lambda error: error.number == STREAM_MISSING,
    )
    return names["total"]


async def _until_single(transport: NatsTransport, name: str, end: int) -> None:
    """Wait until a stream has dropped its follower, and still reaches the sequence number `end`."""

    async def check() -> None:
        stream = await call(transport, f"STREAM.INFO.{name}")
        if stream["cluster"].get("replicas") or stream["cluster"].get("desired") or stream["state"]["last_seq"] < end:
            raise StorageFailed(f"stream {name!r} was not reduced to one complete replica")
        # Version 2.14 copies a consumer's position to new replicas only if the consumer has a leader at that moment.
        for consumer in await list_all(transport, f"CONSUMER.LIST.{name}", "consumers"):
            if consumer.get("cluster", {}).get("replicas"):
                raise StorageFailed(f"consumer {consumer['name']!r} of stream {name!r} was not reduced to one replica")
            if "durable_name" in consumer["config"] and "deliver_subject" not in consumer["config"]:
                pull = f"$JS.API.CONSUMER.MSG.NEXT.{name}.{consumer['name']}"
                await request(transport, pull, b"{", timeout_s=TRY_S)  # Only a leader rejects this invalid request.

    await retry(check, (StorageFailed,), delay_s=0.1, timeout_s=READY_S)
