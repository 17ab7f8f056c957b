"""Read the leases of a realm's singletons. `_entities` reads the state of those that have one."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from time import time
from typing import cast

from .._readers._homes import lease_names
from ..storage.leases._codec import decode
from ..storage.leases._leader_election import BUCKET, CONFIG
from ..transports._interface import Inspecting, Transport


@dataclass(frozen=True, slots=True, kw_only=True)
class SingletonStatus:
    """A singleton or a checkpointed agent that has run at some time.

    Attributes:
        node: The node that renews the lease, or an empty string if the lease is released or stale.
        renewed_s: When the lease was last written, by the local clock.
    """

    name: str
    node: str
    renewed_s: float


async def read_singletons(
    transport: Transport, realm: str, streams: Sequence[str], timeout_s: float
) -> list[SingletonStatus]:
    """`streams` are the names of the realm's streams. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""
    stream = f"KV_{realm}_{BUCKET}"
    if stream not in streams:
        return []
    broker_s = (await cast("Inspecting", transport).stream_state(stream, timeout_s=timeout_s)).time_s
    clock_offset_s = time() - broker_s

    async def read(name: str) -> SingletonStatus | None:
        lease = await transport.last(stream, f"$KV.{realm}_{BUCKET}.{name}.lease", timeout_s=timeout_s)
        if lease is None:
            return None
        holder = decode(lease.body).holder
        if lease.body and not holder.name.endswith(f"/{name}"):  # the lease of another kind of leader
            return None
        renewed_s = lease.time_s + clock_offset_s
        node = holder.node if time() - renewed_s < CONFIG.stale_s else ""
        return SingletonStatus(name=name, node=node, renewed_s=renewed_s)

    return list(filter(None, await asyncio.gather(*map(read, await lease_names(transport, realm)))))
