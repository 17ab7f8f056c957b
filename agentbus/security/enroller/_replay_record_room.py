"""Make room for the replay protection records and journals, because ordinary nodes may not enlarge streams."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ..._support._storage_defaults import ENTITY_BYTES, ONE_KEY_PREFIX, REPLICAS, is_default
from ...errors import AgentBusError
from ...messaging._durable._durable_streams import log_spec, seen_spec
from ...messaging._durable._record_growth import grow_if_half_full, grow_stream_if_half_full
from ...messaging._durable._stream_growth import FULL_BYTES
from ...messaging._sites._site_placement import Placement, in_domain
from ...transports._extensions import extensions_of
from ...transports._interface import StreamLimits, Transport
from ..realm._state_file import RealmState
from ._stream_specs import BUCKET_BYTES, SMALL_ENTITY_BYTES, entity_specs

GROWTH_CHECK_S = 5.0
"""Seconds between two checks. If a stream fills up sooner, its events wait in the log."""
EARLY_SHARE = 1 / 4
"""A small bucket grows at this share of its limit, because receipts alone never fill half of a bucket."""
SPARE_BYTES = 1 << 30
"""Such early growth leaves at least this much storage unreserved for the other streams."""


async def make_room_for_records(transport: Transport, state: RealmState, site: str = "") -> None:
    """Enlarge the stream of seen events and the buckets that hold receipts, at a site or at this place.

    Failures are left to the next call. A stream that cannot grow is reported as a problem when it is nearly full.
    """
    realm = state.public.realm
    there = in_domain(transport, site) if site else transport
    with suppress(AgentBusError):
        await grow_if_half_full(there, seen_spec(realm, REPLICAS))
    growing = asyncio.Lock()  # The buckets are read in parallel, but each step must see the storage that is left.

    async def check(stream: str, small_bytes: int) -> None:
        with suppress(AgentBusError):
            await _grow_bucket(there, realm, stream, small_bytes, growing)

    async def check_shared(bucket: str) -> None:
        """A bucket of the user's grows only if it is an agent's ``checkpoint_bucket``."""
        name = f"{realm}_{bucket}"
        types = f"$KV.{name}.{ONE_KEY_PREFIX.format(agent='*')}types"
        with suppress(AgentBusError):
            if bucket == "checkpoints" or await there.subjects(f"KV_{name}", types):
                await check(f"KV_{name}", BUCKET_BYTES)

    entities = entity_specs(state.layout, StreamLimits(), Placement(site) if site else None)
    await asyncio.gather(
        *(check_shared(bucket) for bucket in state.layout.buckets if bucket not in state.layout.rooms),
        *(check(bucket.name, SMALL_ENTITY_BYTES) for bucket in entities if is_default(bucket.limits.max_bytes)),
    )


async def _grow_bucket(transport: Transport, realm: str, stream: str, small_bytes: int, growing: asyncio.Lock) -> None:
    """An entity's bucket may have started with either default size, because the number of entities can change."""
    sizing = extensions_of(transport).stream_sizing(stream, small_bytes)
    if sizing is None or (size := await sizing.read()) is None or size.used < EARLY_SHARE * size.limit:
        return
    is_small = size.limit < ENTITY_BYTES
    doubled = min(2 * size.limit, int(ENTITY_BYTES))
    async with growing:
        if size.used >= size.limit // 2:
            await grow_stream_if_half_full(transport, stream, small_bytes if is_small else ENTITY_BYTES)
        elif is_small and size.is_default and await sizing.has_room_for(doubled + await _spare_bytes(transport, realm)):
            await sizing.raise_default(doubled)


async def _spare_bytes(transport: Transport, realm: str) -> int:
    """The log takes at most half of the unreserved storage, so it needs twice its remaining growth."""
    log = log_spec(realm, StreamLimits())
    sizing = extensions_of(transport).stream_sizing(log.name, log.limits.max_bytes)
    if sizing is None or (size := await sizing.read()) is None or not size.is_default:
        return SPARE_BYTES
    return max(SPARE_BYTES, 2 * (FULL_BYTES - size.limit))
