"""Creates or updates all streams of a hub or a site, for `agentbus site` and the enroller."""

from __future__ import annotations

from dataclasses import replace

from ...transports._interface import Transport
from ...transports._stream_specs import StreamLimits
from .._sites._site_placement import Placement, in_domain
from .._sites._site_streams import content_pair, ensure_pair, log_pair, placed_history
from ._durable_streams import content_spec, dead_spec, log_spec, seen_spec
from ._realm_event_history import history_spec


async def set_up_streams(
    transport: Transport, realm: str, place: Placement, limits: StreamLimits | None = None
) -> None:
    """Create the streams of one place, and make their sources match `place` exactly. The call can be repeated.

    The transport may be connected to the server of a different place.

    Raises:
        StorageFailed, NotConnected, Unauthorized.
    """
    limits, there = limits or StreamLimits(), in_domain(transport, place.domain)
    outbox, log = log_pair(realm, place, log_spec(realm, limits))
    await ensure_pair(there, replace(outbox, exact=True), replace(log, exact=True))
    await there.ensure_stream(dead_spec(realm, limits))
    await there.ensure_stream(seen_spec(realm, limits.replicas))
    await there.ensure_stream(replace(placed_history(place, history_spec(realm, limits.replicas)), exact=True))
    outbox, content = content_pair(realm, place, content_spec(realm, limits))
    await ensure_pair(there, outbox, replace(content, exact=True))
