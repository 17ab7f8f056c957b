"""Renews the statement about a user for an event that the log itself shows to have waited."""

from __future__ import annotations

from math import inf

from ...errors import Refused
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import log_spec
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import ReturnedEvent, SignedUserStatement, full_name
from ...messaging._encoding._user_statements import expiry_s
from ...messaging._sites._site_placement import outbox_name, site_of
from ...transports._interface import StoredMessage, StreamLimits, Transport


async def renewal_for(bus: Bus, place: Transport, sequence: int) -> SignedUserStatement:
    """Renew the statement of an event in the log of `place`. Raises `Refused`, `Unauthorized` and storage errors."""
    stored = await _read(place, log_spec(bus.subjects.realm, StreamLimits()).name, sequence)
    inbound = _opened(bus, stored.subject, stored.body, stored.time_s)
    if inbound.frame.type == full_name(ReturnedEvent) and inbound.opened and inbound.opened.role == "operator":
        inbound = await _letter_in(bus, place, inbound)
    now_s = bus.clock_us() / 1e6
    if inbound.opened is None or not bus.users.received(inbound, 0):
        raise Refused(f"event {sequence} has no valid statement about a user, so there is nothing to renew.")
    signed = inbound.caused(0).user
    lasts_s = expiry_s(signed) - inbound.opened.issued_us / 1e6
    return SignedUserStatement.FromString(bus.users.renewal(signed, now_s, lasts_s))


async def _letter_in(bus: Bus, place: Transport, returned: Inbound) -> Inbound:
    letter = ReturnedEvent.FromString(returned.frame.payloads[0])
    body = letter.body
    if letter.rest:
        realm = bus.subjects.realm
        stream = outbox_name(realm) if site_of(place) else log_spec(realm, StreamLimits()).name
        body += (await _read(place, stream, letter.rest)).body
    return _opened(bus, letter.subject, body, letter.stored_s or inf, is_accepted=letter.accepted)


async def _read(place: Transport, stream: str, sequence: int) -> StoredMessage:
    stored = await place.after(stream, ">", sequence - 1) if sequence else None
    if stored is None or stored.sequence != sequence:
        raise Refused(f"{stream} has no event {sequence}, so its user cannot be renewed.")
    return stored


def _opened(bus: Bus, subject: str, body: bytes, stored_s: float, *, is_accepted: bool = False) -> Inbound:
    decoder = (bus.reading.for_accepted() if is_accepted else None) or bus.reading
    frame, opened = decoder.open(subject, body, "", "", True, stored_s)
    inbound = Inbound(frame, subject, "", 0.0)
    inbound.opened = opened
    return inbound
