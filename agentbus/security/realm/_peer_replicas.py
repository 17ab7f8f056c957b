"""Ask the other servers of a cluster whether they can replace a machine's store.

The machine connects as a short-lived user of the role ``enroller``. Its file holds that role's key even if the machine
runs no enroller.
"""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from ...errors import StorageFailed
from ...transports.nats._jetstream import CONSUMER_MISSING, STREAM_MISSING, ApiError
from ...transports.nats._quorum import responsive_servers
from ...transports.nats._replica_comparison import ReplicaComparison, compare_replicas
from ...transports.nats._snapshots import IN_FLIGHT, TRY_S, Json, request
from ...transports.nats._transport import Endpoint, NatsTransport
from .._credentials import trusting
from .._nkeys import KeyPair, Kind
from ._identity_issuer import STORE_CHECK_NODE, Wanted, issue
from ._machine_files import MachineFile

COMPARISON_S = 30.0
"""The time limit for one stream, which allows for an election and for distant servers."""


def own_name(machine: MachineFile) -> str:
    return f"{machine.state.public.realm}-{machine.number}"


def other_urls(machine: MachineFile) -> list[str]:
    return [url for number, url in enumerate(machine.state.public.urls, 1) if url and number != machine.number]


@asynccontextmanager
async def connect(machine: MachineFile, urls: Sequence[str]) -> AsyncGenerator[NatsTransport]:
    """Connect to one of the realm's servers. Raises `NotConnected`, `Unauthorized`."""
    realm, pair, url = machine.state.public, KeyPair.create(), ",".join(urls)
    issuer = KeyPair.from_seed(machine.files["enroller/roles/enroller.nk"].strip(), Kind.ACCOUNT)
    wanted, tls = (
        Wanted(key=pair.key, node=f"{STORE_CHECK_NODE}{pair.key.hex()[:16]}", role="enroller"),
        trusting(realm),
    )

    async def endpoint() -> Endpoint:
        user = issue(wanted, issuer, realm, int(time.time())).jwt
        return Endpoint(url=url, jwt=user, sign=pair.sign, tls=tls, tls_first=realm.tls_first)

    inbox = f"{realm.realm}.in.{wanted.node}.own"
    transport = NatsTransport(
        url, name="store-check", tls=tls, inbox_prefix=inbox, resolve=endpoint, makes_streams=False
    )
    await transport.connect(timeout_s=TRY_S)
    try:
        yield transport
    finally:
        await transport.close()


def stored_settings(folder: Path) -> Json:
    """Return the settings in the folder of a stream or a consumer. They are empty if they cannot be read."""
    try:
        return dict(json.loads((folder / "meta.inf").read_bytes()))
    except OSError, ValueError, TypeError:
        return {}


def is_only_replica(folder: Path) -> bool:
    return stored_settings(folder).get("num_replicas") == 1


def has_majority(comparison: ReplicaComparison, without: str) -> bool:
    """Return whether a majority of a stream's replicas is complete, without counting one server."""
    return 2 * len(comparison.complete - {without}) > comparison.replicas


async def check_replaceable(machine: MachineFile, streams: Sequence[Path]) -> None:
    """Raise `AgentBusError` unless the other servers have enough matching replicas of this stopped server's streams.

    All other servers must be running. Two servers therefore cannot pass this check at the same time, even in a cluster
    of five, because each of them has stopped before its check.
    """
    if alone := [stream.name for stream in streams if is_only_replica(stream)]:
        raise StorageFailed(f"this server has the only replica of {', '.join(alone)}")
    for url in other_urls(machine):
        async with connect(machine, [url]):
            pass
    async with connect(machine, other_urls(machine)) as transport:
        deleted = 0
        for stream in streams:
            try:
                await _check_stream(transport, stream, own_name(machine))
            except ApiError as error:
                if error.number != STREAM_MISSING:
                    raise
                deleted += 1  # `check_no_last_copy` decides whether the stream is dispensable.
    if streams and deleted == len(streams):
        raise StorageFailed("the other servers have none of this server's streams")


async def _check_stream(transport: NatsTransport, stream: Path, own: str) -> None:
    comparison = await compare_replicas(transport, stream.name, timeout_s=COMPARISON_S)
    if not has_majority(comparison, without=own):
        raise StorageFailed(f"stream {stream.name} has too few complete replicas on the other servers")
    for consumer in _durable_consumers(stream):
        try:
            info = await request(transport, f"$JS.API.CONSUMER.INFO.{stream.name}.{consumer}", b"", timeout_s=TRY_S)
        except ApiError as error:
            if error.number == CONSUMER_MISSING:  # It was deleted while this server was down.
                continue
            raise
        if 2 * len(_current_servers(info) - {own}) <= (info["config"].get("num_replicas") or comparison.replicas):
            raise StorageFailed(f"consumer {consumer} of {stream.name} has too few current replicas on other servers")


def _current_servers(consumer: Json) -> set[str]:
    """Return a consumer's leader, and the followers that lack at most the operations that are on their way."""
    cluster: Json = consumer.get("cluster", {})
    followers: list[Json] = cluster.get("replicas") or []
    behind = {each["name"] for each in followers if not each.get("current") and not 0 < each.get("lag", 0) <= IN_FLIGHT}
    return responsive_servers(consumer) - behind if cluster.get("leader") else set()


def _durable_consumers(stream: Path) -> list[str]:
    """Return the consumers in a stream's folder, except those that are known to be temporary."""
    settings = {folder.name: stored_settings(folder) for folder in stream.glob("obs/*/")}
    return [name for name, each in settings.items() if each.get("durable_name") or not each.get("inactive_threshold")]
