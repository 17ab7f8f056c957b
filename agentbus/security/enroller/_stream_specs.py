"""The specifications of the streams that an enroller creates for its realm."""

from __future__ import annotations

from ..._support._storage_defaults import ENTITY_BYTES, ENTITY_PREFIX, FOREVER, GATEWAY_BUCKET, ONE, default
from ...messaging._durable._durable_streams import SEEN_BYTES, dead_spec, log_spec, seen_spec, with_markers
from ...messaging._sites._site_placement import Placement
from ...messaging._sites._site_streams import log_pair
from ...transports._stream_specs import StreamLimits, StreamSpec
from ..electorate._voter_set_follower import epochs_stream
from ..realm._permissions import Layout, bucket_of, leases_of
from ..realm._state_file import RealmState

__all__ = ["BUCKET_BYTES", "EPOCHS_BYTES", "SEEN_BYTES", "stream_specs"]

EPOCHS_BYTES = default(16 << 20)
"""Space for the newest voter set, which has at most 1 MiB, and for its replacement."""

BUCKET_BYTES = default(256 << 20)
"""Size of a bucket, and of an escrow ledger."""

SMALL_ENTITY_BYTES = default(80 << 20)
FEW_ENTITIES = 8
"""The broker reserves a bucket's whole limit. In a realm with more entities than this, a new bucket therefore starts
with `SMALL_ENTITY_BYTES`, and doubles when it is really used."""


def stream_specs(state: RealmState, limits: StreamLimits, bucket_bytes: int = BUCKET_BYTES) -> list[StreamSpec]:
    """Return the streams for durable events, voter sets, buckets and sharding jobs.

    Args:
        state: The realm.
        limits: The limits for durable events. Their number of replicas applies to all streams.
        bucket_bytes: The size of each bucket and escrow ledger for which the realm sets no size.
    """
    return layout_specs(state.layout, limits, bucket_bytes)


def layout_specs(layout: Layout, limits: StreamLimits, bucket_bytes: int) -> list[StreamSpec]:
    """Like `stream_specs`, for a realm that may not exist yet."""
    realm = layout.realm
    made = [log_spec(realm, limits), dead_spec(realm, limits), seen_spec(realm, limits.replicas)]
    made.append(
        StreamSpec(
            name=epochs_stream(realm),
            subjects=(f"{realm}.epochs.>",),
            limits=StreamLimits(max_bytes=EPOCHS_BYTES, max_age_s=FOREVER, replicas=limits.replicas),
            per_subject=1,
            shrink=False,
        )
    )
    for job in layout.jobs:
        root = f"{realm}.shard.{job}"
        kept = StreamLimits(max_age_s=FOREVER, replicas=limits.replicas)
        for name, subjects in (("in", (f"{root}.in.*",)), ("out", (f"{root}.out.*", f"{root}.ok.*.*"))):
            made.append(
                StreamSpec(
                    name=f"agentbus_{realm}_shard_{job}_{name}",
                    subjects=subjects,
                    limits=kept,
                    refuse_when_full=True,
                    shrink=False,
                )
            )
    rooms = {name: layout.rooms.get(name, bucket_bytes) for name in layout.buckets}
    rooms |= dict.fromkeys(map(leases_of, layout.jobs), bucket_bytes)
    rooms |= {bucket_of(escrow): layout.rooms.get(escrow, bucket_bytes) for escrow in layout.escrows}
    return made + [_bucket_spec(realm, bucket, room, limits.replicas) for bucket, room in rooms.items()]


def marker_spec(realm: str, limits: StreamLimits, place: Placement | None) -> StreamSpec:
    """Return the stream that stores a place's markers. Any agent may need one, because it may have checkpoints."""
    log = log_spec(realm, limits)
    return with_markers(log if place is None else log_pair(realm, place, log)[0], realm, place)


def entity_specs(layout: Layout, limits: StreamLimits, place: Placement | None) -> list[StreamSpec]:
    """Return the buckets of a place's entities."""
    realm = layout.realm
    site = None if place is None or place.at_hub else place.domain
    initial = ENTITY_BYTES if len(layout.entities) <= FEW_ENTITIES else SMALL_ENTITY_BYTES
    return [
        _bucket_spec(realm, ENTITY_PREFIX + entity, layout.rooms.get(entity, initial), limits.replicas)
        for entity in layout.entities
        if layout.entity_sites.get(entity) == site
    ]


def gateway_spec(layout: Layout, limits: StreamLimits, bucket_bytes: int) -> StreamSpec:
    """Return the gateways' bucket."""
    room = layout.rooms.get(GATEWAY_BUCKET, bucket_bytes)
    return _bucket_spec(layout.realm, GATEWAY_BUCKET, room, limits.replicas)


def _bucket_spec(realm: str, bucket: str, room: int, replicas: int) -> StreamSpec:
    return StreamSpec(
        name=f"KV_{realm}_{bucket}",
        subjects=(f"$KV.{realm}_{bucket}.>",),
        limits=StreamLimits(max_bytes=room, max_age_s=FOREVER, replicas=replicas),
        per_subject=ONE,
        shrink=False,
        batches=True,
        message_ttl=True,
        refuse_when_full=True,
    )
