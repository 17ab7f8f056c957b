"""Copies whole streams with JetStream snapshots, which keep sequence numbers, times and consumers.

Backups and the migration of a single server into a cluster both use this module.

Reference: NATS documentation, "JetStream wire API", snapshot and restore.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Generator, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any

from ..._concurrency._retry import retry
from ...errors import NotConnected, StorageFailed, Unauthorized
from .._interface import NO_RESPONDERS, Denial, Headers
from ._jetstream import ApiError, retry_store_creation
from ._paging import list_entries
from ._transport import NatsTransport

CHUNK = 128 * 1024
READY_S = 60.0
"""Seconds to wait for JetStream to start, and for a stream to have all its replicas."""
ANSWER_S = 30.0
PROBES = 6
"""The number of random replicas of a stream in use that are asked at once."""
IN_FLIGHT = 10_000
"""The number of operations that may be on their way to a replica that has answered its leader in the last second."""
AGAIN_S = 0.05
"""Seconds after which a request without responders is sent again."""
TRY_S = 5.0
"""The timeout of a request that can be repeated. It exceeds the 4 s for which a cluster collects a list."""
type Json = dict[str, Any]
type Receive = Callable[[], Awaitable[tuple[str, bytes, str, Headers]]]


@contextmanager
def private_inbox(transport: NatsTransport, timeout_s: float = ANSWER_S) -> Generator[tuple[str, Receive]]:
    """Yield a new subject, and a function that returns the subject, body, reply and headers of its next message."""
    messages: asyncio.Queue[tuple[str, bytes, str, Headers]] = asyncio.Queue()

    def put(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        messages.put_nowait((subject, body, reply, {} if headers is None else headers))

    async def receive() -> tuple[str, bytes, str, Headers]:
        try:
            async with asyncio.timeout(timeout_s):
                return await messages.get()
        except TimeoutError:
            raise StorageFailed(f"the server has sent no answer for {timeout_s:g} s") from None

    inbox = f"{transport.inbox}.snapshot.{secrets.token_hex(8)}"
    subscription = transport.subscribe(inbox, put)
    try:
        yield inbox, receive
    finally:
        subscription.unsubscribe()


async def request(
    transport: NatsTransport,
    subject: str,
    body: Mapping[str, Any] | bytes,
    *,
    headers: Headers | None = None,
    timeout_s: float = ANSWER_S,
) -> Json:
    """Send a request and return the parsed reply, which may be empty. Raises `StorageFailed`, `Unauthorized`.

    The request is repeated while there are no responders, because a subscription takes a moment to reach the other
    servers of a cluster.
    """
    with private_inbox(transport, timeout_s + 1) as (inbox, receive):
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    transport.expect_denial(subject, inbox)
                    transport.send(
                        subject, body if isinstance(body, bytes) else json.dumps(body).encode(), inbox, headers
                    )
                    _, answer, _, status = await receive()
                    if answer or status.get("Status") != NO_RESPONDERS["Status"]:
                        break
                    await asyncio.sleep(AGAIN_S)
        except TimeoutError:
            raise StorageFailed(f"{subject}: no answer within {timeout_s:g} s") from None
    if isinstance(status, Denial):
        raise Unauthorized(
            f"the broker does not permit {subject}. In a realm with identities, use the role operator, and update the "
            "permissions with `agentbus realm push DIR`."
        )
    if answer.startswith(b"-ERR"):  # The server could not store a chunk of the stream.
        raise StorageFailed(f"{subject}: {answer.decode('utf-8', 'replace')}")
    reply: Json = json.loads(answer or b"{}")
    if error := reply.get("error"):
        raise ApiError(f"{subject}: {error.get('description')}", error.get("err_code", 0))
    return reply


async def call(transport: NatsTransport, name: str, body: Mapping[str, Any] | None = None) -> Json:
    """Make a JetStream call that can be repeated, and wait for up to `READY_S` while the servers elect leaders."""
    return await retry(
        lambda: retry_store_creation(lambda: request(transport, f"$JS.API.{name}", body or {}, timeout_s=TRY_S)),
        (StorageFailed, NotConnected),
        delay_s=0.2,
        timeout_s=READY_S,
        only_if=lambda error: not isinstance(error, ApiError) or error.number in _UNAVAILABLE,
    )


_UNAVAILABLE = (10008, 10118)
"""JetStream has no leader, or a stream is offline."""


async def list_all(transport: NatsTransport, name: str, key: str) -> list[Json]:
    """Return the entries under `key` on all pages of a list. Waits until each of them is online."""
    deadline = asyncio.get_running_loop().time() + READY_S
    while True:
        found, missing = await list_entries(partial(call, transport, name), key)
        if not missing:
            return found
        if asyncio.get_running_loop().time() >= deadline:
            raise StorageFailed(f"these {key} are offline: {', '.join(missing)}. Start all servers.")
        await asyncio.sleep(0.2)


async def list_streams(transport: NatsTransport) -> list[Json]:
    """Return the configuration and state of each stream of the account."""
    return await list_all(transport, "STREAM.LIST", "streams")


@asynccontextmanager
async def snapshot(
    transport: NatsTransport, name: str, *, consumers: bool = True
) -> AsyncGenerator[tuple[Json, Json, AsyncIterator[bytes]]]:
    """Yield a stream's configuration, its state, and the chunks of its snapshot. Raises `StorageFailed`."""

    async def chunks() -> AsyncGenerator[bytes]:
        while True:
            _, body, reply, headers = await receive()
            if not body:
                if headers.get("Status", "204") == "204":
                    return
                reason = f"{headers['Status']} {headers.get('Description', '')}".strip()
                raise StorageFailed(f"the server aborted the snapshot of stream {name!r}: {reason}")
            # A lost chunk would otherwise be noticed only by a restore. Only the last chunk has no number.
            if reply and reply.rpartition(".")[2] != str(next(numbers)):
                raise StorageFailed(f"a chunk of the snapshot of stream {name!r} was lost")
            yield body
            if reply:
                transport.send(reply, b"")

    numbers = count(1)
    with private_inbox(transport) as (inbox, receive):
        wanted = {"deliver_subject": inbox, "chunk_size": CHUNK, "no_consumers": not consumers}
        head = await request(transport, f"$JS.API.STREAM.SNAPSHOT.{name}", wanted)
        reconnects = transport.statistics().reconnects
        async with aclosing(chunks()) as received:
            yield head["config"], head["state"], received
        if transport.statistics().reconnects != reconnects:
            raise StorageFailed(f"the connection was lost during the snapshot of stream {name!r}")


async def restore_snapshot(transport: NatsTransport, config: Json, state: Json, chunks: AsyncIterable[bytes]) -> Json:
    """Create a stream from a snapshot, and return its state. Raises `StorageFailed`.

    The connection must belong to the stream's own account. Through a service import, the server acknowledges every
    chunk, but restores nothing.
    """
    name = config["name"]
    begun = await request(transport, f"$JS.API.STREAM.RESTORE.{name}", {"config": config, "state": state})
    async for chunk in chunks:
        await request(transport, begun["deliver_subject"], chunk)
    # Before version 2.15, the server indexes the whole stream now.
    reply = await request(transport, begun["deliver_subject"], b"", timeout_s=ANSWER_S + state["bytes"] / 1e6)
    if "state" not in reply:
        raise StorageFailed(f"the server accepted the snapshot of stream {name!r}, but did not create the stream")
    return reply["state"]


async def until_replicated(transport: NatsTransport, name: str, *, in_use: bool = False) -> None:
    """Wait until each server has its copy of a stream and of its durable consumers. Raises `StorageFailed`.

    For several seconds after a restore, the leader reports replicas as current although they are still empty. If the
    servers were stopped then, an empty replica could become the leader. Each server is therefore asked directly.

    With `in_use`, a replica may lag by the writes that are on their way, as a distant replica always does.
    """
    time = asyncio.get_running_loop().time
    ends: dict[str, int] = {}  # the last sequence number of each server
    deadline, last_lag, last = time() + READY_S, 0, 0
    while time() < deadline:
        stream = await call(transport, f"STREAM.INFO.{name}")
        replicas = stream["config"]["num_replicas"]
        last = last or stream["state"]["last_seq"]  # Later messages do not count, because the stream may be in use.
        if replicas == 1:
            return
        if _is_current(stream, replicas, in_use):
            probes = (PROBES if in_use else 1) if last else 0
            for server, end in await asyncio.gather(*(_end_of_any_replica(transport, name) for _ in range(probes))):
                if end > ends.get(server, 0):  # A large stream may take any time, as long as it makes progress.
                    ends[server], deadline = end, time() + READY_S
            if not last or sum(end >= last for end in ends.values()) >= replicas:
                consumers = await list_all(transport, f"CONSUMER.LIST.{name}", "consumers")
                if all(_is_current(each, replicas, in_use) for each in consumers if each["config"].get("durable_name")):
                    return
        elif (lag := sum(each.get("lag", 0) for each in stream.get("cluster", {}).get("replicas") or ())) != last_lag:
            deadline, last_lag = time() + READY_S, lag
        await asyncio.sleep(AGAIN_S)
    raise StorageFailed(f"stream {name!r}: not all servers have their copy after {READY_S:g} s. Start all servers.")


async def _end_of_any_replica(transport: NatsTransport, name: str) -> tuple[str, int]:
    """Return a random server of a stream, and the last sequence number that it has stored.

    A cluster places a consumer with one replica on a random server, where it starts at the end of the local copy.
    """
    consumer = f"{name}.{secrets.token_hex(8)}"
    config = {"deliver_policy": "new", "ack_policy": "explicit", "num_replicas": 1, "mem_storage": True}
    created = await call(transport, f"CONSUMER.CREATE.{consumer}", {"stream_name": name, "config": config})
    with suppress(ApiError):  # The server also deletes an unused consumer by itself.
        await call(transport, f"CONSUMER.DELETE.{consumer}")
    return created["cluster"]["leader"], created["delivered"]["stream_seq"]


def _is_current(info: Json, stream_replicas: int, in_use: bool) -> bool:
    """Return whether the leader of a stream or a consumer reports all its replicas as current."""
    cluster: Json = info.get("cluster") or {}
    followers: list[Json] = cluster.get("replicas") or []
    current = sum(
        (bool(each.get("current")) and not each.get("lag")) or (in_use and _keeps_up(each)) for each in followers
    )
    wanted = info["config"].get("num_replicas") or stream_replicas
    return bool(cluster.get("leader")) and not cluster.get("desired") and current + 1 >= wanted


def _keeps_up(follower: Json) -> bool:
    return 0 < follower.get("active", 0) < 1e9 and 0 < follower.get("lag", 0) <= IN_FLIGHT
