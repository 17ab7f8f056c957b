"""Find the records of one entity or checkpointed agent by its name, with the fewest permissions."""

from __future__ import annotations

from contextlib import suppress

from .._readers._homes import Home
from .._support._storage_defaults import HUB
from ..entities._model import bucket_name
from ..errors import AgentNotFound, Unauthorized
from ..runtime._node import Node
from ..storage.leases._leader_election import BUCKET
from ..transports._domains import DomainTransport
from ..transports.nats._snapshots import list_streams
from ..transports.nats._transport import NatsTransport


async def find_home(node: Node, name: str) -> Home:
    """Return the home of an agent. Raises `AgentNotFound`, `Unauthorized`, and the errors of the storage.

    A release can change the kind or the bucket of an agent, so the home with the latest write is the current one.
    """
    realm = node.subjects.realm
    written_s: dict[Home, float] = {}
    denial: Unauthorized | None = None
    for home in (Home(realm, name), *(Home(realm, name, bucket) for bucket in await _buckets(node))):
        try:
            if (time_s := await _last_write_s(node, home)) is not None:
                written_s[home] = time_s
        except Unauthorized as error:
            denial = denial if home.has_one_key else error
    if written_s:
        return max(written_s, key=lambda each: written_s[each])
    where = f" at {node.site}" if node.site else ""
    raise denial or AgentNotFound(
        f"realm {realm!r} has no entity {name!r}{where}. `agentbus entity ls` lists the entities."
    )


async def keyed_homes(node: Node) -> list[Home]:
    """Return the homes that entities with keys may have. Without the role operator, the list is empty."""
    prefix = bucket_name("")
    names = (each.removeprefix(prefix) for each in await _buckets(node) if each.startswith(prefix))
    return [Home(node.subjects.realm, name) for name in sorted(names)]


async def _buckets(node: Node) -> list[str]:
    prefix = f"KV_{node.subjects.realm}_"
    if isinstance(node.transport, NatsTransport):
        with suppress(Unauthorized):  # Only an operator may list the streams.
            names = [each["config"]["name"] for each in await list_streams(node.transport)]
            return [each.removeprefix(prefix) for each in names if each.startswith(prefix)]
    return [BUCKET]


async def _last_write_s(node: Node, home: Home) -> float | None:
    transport = node.transport
    try:
        if not isinstance(transport, DomainTransport) or await transport.stream_layout(home.stream) is None:
            return None
    except Unauthorized:
        raise Unauthorized(
            f"this identity may not read the entity {home.name!r}. Use an operator's identity."
        ) from None
    try:
        newest = await transport.last(home.stream, home.subject(">"))
    except Unauthorized:  # An operator may inspect every stream, but read only the declared streams.
        site = f"={node.site}" if node.site and node.site != HUB else ""
        raise Unauthorized(
            f"the entity {home.name!r} has a bucket, but even an operator may read it only while the realm declares "
            f"the entity. Declare it with `agentbus realm change DIR --entity {home.name}{site}`."
        ) from None
    if home.has_one_key:
        return newest.time_s if newest and newest.body else None
    return newest.time_s if newest else 0.0
