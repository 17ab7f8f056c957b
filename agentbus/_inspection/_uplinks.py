"""Read the state of the uplinks between a hub and its sites, from either side."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from ..errors import StorageFailed
from ..messaging._sites._site_placement import Placement, in_domain, outbox_name, site_of
from ..transports._domains import DomainTransport, SourceState, StreamLayout
from ..transports._interface import Transport

ASK_S = 1.5
"""Seconds to wait for the other end of an uplink."""
_NEVER = SourceState(0, inf)


@dataclass(frozen=True, slots=True, kw_only=True)
class UplinkStatus:
    """The state of a site's uplink.

    Attributes:
        link: "up", "down", or "resuming" while the servers are connected but have not resumed copying.
        silent_s: Seconds since the last contact. It is infinite if there was none since the server started.
        at_site, at_hub: The events that wait in the outbox of each end, or None if this is unknown.
    """

    site: str
    link: str
    silent_s: float
    at_site: int | None
    at_hub: int | None


async def uplink_status(transport: Transport, realm: str, place: Placement, other: str) -> UplinkStatus:
    """Return the state of the uplink between the transport's place and the domain `other`."""
    log = f"agentbus_{realm}_log"
    try:
        far, is_reachable = await _layout(transport, other, log), True
    except StorageFailed:
        far, is_reachable = None, False
    # The other end can take seconds to time out, so the time since the last contact is read afterwards.
    own = await _layout(transport, place.domain, log)
    incoming = own.sources.get(other, _NEVER) if own is not None else _NEVER
    if not is_reachable:
        link, there = "down", None
        now_s = own.state.time_s if own is not None else None
        here = await _stored_since(transport, realm, place.domain, incoming.silent_s, now_s)
    else:
        outgoing = far.sources.get(place.domain, _NEVER) if far is not None else _NEVER
        link = "up" if incoming.active and outgoing.active else "resuming"
        here = await _waiting(transport, realm, place.domain, outgoing)
        there = await _waiting(transport, realm, other, incoming) if place.at_hub or incoming.active else None
    at_site, at_hub = (there, here) if place.at_hub else (here, there)
    site = other if place.at_hub else place.domain
    return UplinkStatus(site=site, link=link, silent_s=incoming.silent_s, at_site=at_site, at_hub=at_hub)


async def reaches(transport: Transport, realm: str, domain: str) -> bool:
    """Return whether the JetStream of another place answers."""
    try:
        await _layout(transport, domain, outbox_name(realm))
    except StorageFailed:
        return False
    return True


async def _layout(transport: Transport, domain: str, stream: str) -> StreamLayout | None:
    there = in_domain(transport, domain)
    assert isinstance(there, DomainTransport)
    return await there.stream_layout(stream, timeout_s=5.0 if domain == site_of(transport) else ASK_S)


async def _waiting(transport: Transport, realm: str, domain: str, copy: SourceState) -> int | None:
    """Return the number of events in a place's outbox that the other end has not copied.

    nats-server knows the number only while it copies. Otherwise, the events since the last contact are counted.
    """
    if copy.active:
        return copy.lag
    newer = await _stored_since(transport, realm, domain, copy.silent_s)
    return None if newer is None else copy.lag + newer


async def _stored_since(
    transport: Transport, realm: str, domain: str, silent_s: float, now_s: float | None = None
) -> int | None:
    """Count the events that a place's outbox has stored since the last contact, or return None if that is unknown.

    `now_s` is the time at which `silent_s` was measured, by the clock of that place. The default is the present.
    """
    outbox, there = outbox_name(realm), in_domain(transport, domain)
    try:
        layout = await _layout(transport, domain, outbox)
        if layout is None or not layout.state.messages:
            return 0
        if silent_s == inf:
            return None
        since_s = (now_s or layout.state.time_s) - silent_s
        low, high = layout.state.first, layout.state.last + 1
        while low < high:  # Find the first event that was stored after the last contact.
            middle = (low + high) // 2
            event = await there.after(outbox, f"{realm}.>", middle - 1)
            low, high = (middle + 1, high) if event is not None and event.time_s < since_s else (low, middle)
    except StorageFailed:
        return None
    return layout.state.last + 1 - low
