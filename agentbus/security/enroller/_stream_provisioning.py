"""Create the streams of a realm with identities, because ordinary nodes may not create streams."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast, get_type_hints

from ..._support._storage_defaults import HUB
from ...agents._handler_context import Context
from ...errors import AgentBusError, ConfigurationError, StorageFailed
from ...messaging._durable._durable_streams import ensure_content_streams
from ...messaging._durable._realm_event_history import history_spec
from ...messaging._durable._stream_growth import StreamGrowth
from ...messaging._sites._site_placement import Placement, site_of
from ...storage._revisions import with_realm_offset
from ...transports._interface import StreamLimits
from ..realm._register_stream import register_spec
from ..realm._state_file import RealmState
from ._site_provisioning import set_up_hub
from ._stream_specs import FEW_ENTITIES, entity_specs, gateway_spec, marker_spec, stream_specs


class StreamProvisioner:
    """Creates the streams, and remembers for which settings of the realm it has done so.

    Args:
        limits: See `Enroller`'s argument ``streams``.
        bucket_bytes: See `Enroller`.

    Attributes:
        made: The settings for which the streams were last created.
        lacks_room: Whether an optional stream could not be created.
    """

    def __init__(self, limits: StreamLimits | Mapping[str, Any] | None, bucket_bytes: int) -> None:
        self.made: object = None
        self.lacks_room = False
        self._limits = limits if limits is None or isinstance(limits, StreamLimits) else _limits_of(limits)
        self._bucket_bytes = bucket_bytes
        self._warned = False
        self._growth: StreamGrowth | None = None

    def limits(self, state: RealmState) -> StreamLimits:
        """Return the limits of the streams for durable events."""
        return self._limits or (StreamLimits(replicas=3) if state.servers >= 3 else StreamLimits())

    async def ensure(self, ctx: Context, state: RealmState) -> None:
        """Create the streams, and enlarge those that need it. Raises as `Transport.ensure_stream` does."""
        try:
            await self._create(ctx, state)
        except StorageFailed:  # A new bucket that cannot be created must not keep the log small.
            await self.grow(ctx, state)
            raise
        await self.grow(ctx, state)

    async def grow(self, ctx: Context, state: RealmState) -> None:
        """Enlarge the streams that need it."""
        self._growth = self._growth or StreamGrowth(ctx.transport, state.public.realm, self.limits(state))
        with suppress(AgentBusError):  # The next call tries again.
            await self._growth.check(Placement(HUB) if is_hub(ctx, state) else None)

    async def _create(self, ctx: Context, state: RealmState) -> None:
        """Create the streams, unless that was done for the same settings."""
        wanted, limits = (state.layout, state.servers, is_hub(ctx, state), sorted(state.sites)), self.limits(state)
        if wanted == self.made:
            return
        if is_hub(ctx, state):
            await set_up_hub(ctx.transport, state, limits)
        for spec in stream_specs(state, limits, self._bucket_bytes):
            await ctx.transport.ensure_stream(await with_realm_offset(ctx.transport, state.public.realm, spec))
        place = Placement(HUB) if is_hub(ctx, state) else None
        await ctx.transport.ensure_stream(marker_spec(state.public.realm, limits, place))
        await self.ensure_optional(ctx, state)
        if len(state.layout.entities) > FEW_ENTITIES:
            ctx.log.info("preparing the entities' buckets, which a new realm needs before it admits nodes")
        for spec in entity_specs(state.layout, limits, place):
            await ctx.transport.ensure_stream(spec)
        # The register comes last, so that no node is admitted before its streams exist.
        await ctx.transport.ensure_stream(register_spec(state.public.realm, limits.replicas))
        self.made = wanted

    async def ensure_optional(self, ctx: Context, state: RealmState) -> None:
        """Create the streams without which agents still work. A lack of storage is not an error."""
        realm, limits = state.public.realm, self.limits(state)
        self.lacks_room = False
        try:
            await ensure_content_streams(ctx.transport, realm, limits, None)
        except StorageFailed as error:
            if not self._warned:
                remedy = "give the realm's streams more space"
                ctx.log.warning(
                    "durable events above the broker's limit can't be stored", error=str(error), remedy=remedy
                )
            self._warned = self.lacks_room = True
        for spec in (history_spec(realm, limits.replicas), gateway_spec(state.layout, limits, self._bucket_bytes)):
            try:
                await ctx.transport.ensure_stream(spec)
            except StorageFailed:  # `doctor` reports a missing history, and a gateway reports its missing bucket.
                self.lacks_room = True


def is_hub(ctx: Context, state: RealmState) -> bool:
    """Return whether the realm is a hub, and its servers have been restarted since it became one."""
    return bool(state.uplinks) and site_of(ctx.transport) == HUB


def _limits_of(given: object) -> StreamLimits:
    """Convert a mapping, as ``agentbus run --set`` passes it. Raises `ConfigurationError`."""
    kinds = {name: (int, float) if kind is float else (kind,) for name, kind in get_type_hints(StreamLimits).items()}
    if isinstance(given, Mapping):
        values = cast("Mapping[str, Any]", given)
        if all(type(value) in kinds.get(name, ()) for name, value in values.items()):
            return StreamLimits(**values)
    raise ConfigurationError(
        f'streams={given!r} is not valid. Pass a StreamLimits, or a mapping such as {{"max_bytes": 1073741824}} '
        f"with numbers for these keys: {', '.join(kinds)}."
    )
