"""Refuse a layout, or a change of it, with which a realm's agents could not start."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace

from agentbus._support._storage_defaults import is_default
from agentbus.errors import AgentBusError, ConfigurationError
from agentbus.messaging._durable._durable_streams import content_spec
from agentbus.messaging._durable._realm_event_history import history_spec
from agentbus.security.enroller._stream_specs import BUCKET_BYTES, entity_specs, gateway_spec, layout_specs
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._permissions import Layout
from agentbus.security.realm._register_stream import register_spec
from agentbus.security.realm._server_config import NEW_REALM_DISK_BYTES
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.security.realm._state_file import RealmState
from agentbus.storage.leases._leader_election import BUCKET
from agentbus.transports._stream_specs import StreamLimits, StreamSpec
from agentbus.transports.nats._snapshots import list_all

Reservations = dict[str, tuple[int, int]]
"""The size limit and the number of replicas of each stream."""
LIST_S = 10.0


def check_keeps_checkpoints(before: Layout, after: Layout) -> None:
    """Raise `ConfigurationError` if a change removes the bucket that agentbus itself uses."""
    if BUCKET in before.buckets and BUCKET not in after.buckets:
        raise ConfigurationError(
            f"the bucket {BUCKET!r} cannot be removed, because singletons, checkpoints, sessions and durable turns "
            f"need it. Leave out --remove-bucket {BUCKET}. To replace its key patterns, also pass --bucket "
            f"{BUCKET}=PATTERN."
        )


async def existing_streams(realm: RealmFolder, now_s: int) -> Reservations:
    """Ask the servers for their streams, which may have grown. The result is empty if the storage does not answer."""
    found: Reservations = {}
    with suppress(AgentBusError, TimeoutError):
        async with asyncio.timeout(LIST_S), connect_as(realm, "operator", now_s, LIST_S) as transport:
            for stream in await list_all(transport, "STREAM.LIST", "streams"):
                config = stream["config"]
                found[config["name"]] = max(config["max_bytes"], stream["state"]["bytes"]), config["num_replicas"]
    return found


def check_room(state: RealmState, layout: Layout, existing: Reservations) -> None:
    """Raise `ConfigurationError` if the servers have no room for the streams that a change adds or enlarges."""
    old, new = _reservations(state, existing), _reservations(replace(state, layout=layout), existing)
    grown = {name: each for name, each in new.items() if each > old.get(name, (0, 0))}
    if not grown:
        return
    total = sum(size * replicas for size, replicas in new.values())
    needed = max(total / state.servers, *(size for size, _ in grown.values()))
    if needed > state.disk_bytes:
        raise ConfigurationError(
            f"the servers have no room for {', '.join(sorted(grown))}. The realm's streams would reserve "
            f"{needed / 2**20:,.0f} MiB on a server that has {state.disk_bytes / 2**20:,.0f} MiB. Choose a smaller "
            'size with --room NAME=SIZE, or see "Add storage" in docs/deployment.md.'
        )


def check_new_realm(layout: Layout, servers: int) -> None:
    """Raise `ConfigurationError` if the servers of a new realm have no room for its streams."""
    servers = max(1, servers)  # `create` explains a wrong number.
    planned = {spec.name: spec.limits for spec in _planned_streams(layout, servers)}
    needed = sum(limits.max_bytes * limits.replicas for limits in planned.values()) / servers
    if needed > NEW_REALM_DISK_BYTES:
        entities = [planned[spec.name] for spec in entity_specs(layout, StreamLimits(), None)]
        for_entities = sum(limits.max_bytes * limits.replicas for limits in entities) / servers
        left = NEW_REALM_DISK_BYTES - (needed - for_entities)
        hint = f"There is room for {int(len(layout.entities) * left / for_entities)} entities. " if left > 0 else ""
        raise ConfigurationError(
            f"the realm was not created, because its streams would reserve {needed / 2**20:,.0f} MiB on a server that "
            f"has {NEW_REALM_DISK_BYTES / 2**20:,.0f} MiB. {hint}Start with fewer entities, buckets, jobs or ledgers. "
            'Add the others with `agentbus realm change` and --room NAME=SIZE, or see "Add storage" in '
            "docs/deployment.md."
        )


def _planned_streams(layout: Layout, servers: int) -> list[StreamSpec]:
    realm, limits = layout.realm, StreamLimits(replicas=min(3, servers))
    return [
        *layout_specs(layout, limits, BUCKET_BYTES),
        *entity_specs(layout, limits, None),
        content_spec(realm, limits),
        history_spec(realm, limits.replicas),
        gateway_spec(layout, limits, BUCKET_BYTES),
        register_spec(realm, limits.replicas),
    ]


def _reservations(state: RealmState, existing: Reservations) -> Reservations:
    found = dict(existing)
    for spec in _planned_streams(state.layout, state.servers):
        size, replicas = found.setdefault(spec.name, (spec.limits.max_bytes, spec.limits.replicas))
        if not is_default(spec.limits.max_bytes):
            found[spec.name] = max(size, spec.limits.max_bytes), replicas
    return found
