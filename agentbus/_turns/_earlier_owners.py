"""Finds the turns that a release up to 0.5.0 has stored under an id from ``durable=lambda request: ...``.

Those turns have no receipt. The first caller's journal has the chosen id itself, and each further caller's journal has
an id that is derived from it, repeatedly if that id was taken too.

Even earlier releases did not store the client of a turn.
Such a journal has the owner `ANY_CLIENT`. A client's retry must not pay for the turn again, and another client must not
receive its reply. The turn's request is still in the log, and its cause names the client. The request was stored just
after the journal's first value, so we search the log by time.

The migration does not convert these journals, because it would need the same search, and would also have to rewrite
them.
"""

from __future__ import annotations

from contextlib import suppress

from google.protobuf.message import DecodeError

from ..errors import PayloadTooLarge, SchemaMismatch, StorageFailed, Unauthorized
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import log_spec
from ..messaging._encoding._caller_scope import ANY_CLIENT, CallerScope
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import few_entries, stream_of
from ..transports._interface import StoredMessage, StreamLimits
from ._codec import TurnAsked, decode_owner
from ._journal_writer import key_of

SKEW_S = 2.0
"""Seconds by which the clocks of the servers with the journal and the log may differ."""
DELAY_S = 30.0
"""Seconds after which a stored request is not the request that has created the journal."""
MAX_READS = 1000


async def earlier_chosen_turns(
    bus: Bus, bucket: Bucket, agent: str, chosen: str, scope: CallerScope
) -> list[tuple[str, str, str]]:
    """Return the agent, the journal's id and the owner of the turns that a caller may read. `agent` may be ``*``."""

    async def journals(turn: str) -> list[tuple[str, str, str]]:
        found: list[tuple[str, str, str]] = []
        key = f"{key_of(agent, turn)}.0"
        # These journals are old, so a replica that lags still has them.
        for first in await few_entries(bucket, key) if agent == "*" else filter(None, [await bucket.get(key)]):
            name = first.key.partition(".")[0]
            owner, is_chosen = decode_owner(first.value, f"turn {turn}")
            if owner == ANY_CLIENT and scope.is_client and (stored := await stream_of(bucket).newest(first.key)):
                owner = await client_of_turn(bus, name, turn, stored.time_s)
            if is_chosen:
                found.append((name, turn, owner))
        return found

    if scope.is_client and (own := [each for each in await journals(f"{chosen} {ANY_CLIENT}") if scope.owns(each[2])]):
        return own
    turn = chosen
    while found := await journals(turn := f"{turn} {scope.owner or 'unscoped'}"):
        if own := [each for each in found if each[2] == scope.owner]:
            return own
    return [each for each in await journals(chosen) if not scope.owner or scope.owns(each[2])]


async def client_of_turn(bus: Bus, agent: str, turn: str, begun_s: float) -> str:
    """Return the owner of the first request for a turn, or `ANY_CLIENT` if that request cannot be read."""
    log = log_spec(bus.subjects.realm, StreamLimits()).name
    pattern = f"{bus.subjects.durable(full_name(TurnAsked), agent)}.*"
    with suppress(Unauthorized, StorageFailed):  # Without an identity, a denied read gets no reply.
        sequence = await _last_before(bus, log, pattern, begun_s - SKEW_S)
        for _ in range(MAX_READS):
            stored = await bus.transport.after(log, pattern, sequence)
            if stored is None or stored.time_s > begun_s + DELAY_S:
                break
            if owner := _owner_of(bus, stored, agent, turn):
                return owner
            sequence = stored.sequence
    return ANY_CLIENT


async def _last_before(bus: Bus, log: str, pattern: str, time_s: float) -> int:
    """Bisect for the sequence number after which all matching messages were stored at `time_s` or later."""
    last = await bus.transport.last(log, pattern)
    low = 0
    high = 0 if last is None else last.sequence
    while low < high:
        middle = (low + high) // 2
        stored = await bus.transport.after(log, pattern, middle)
        if stored is not None and stored.time_s < time_s:
            low = stored.sequence
        else:
            high = middle
    return low


def _owner_of(bus: Bus, stored: StoredMessage, agent: str, turn: str) -> str:
    """Return the caller of a stored request, or an empty string unless the agent has stored it for this turn."""
    with suppress(SchemaMismatch, Unauthorized, PayloadTooLarge, DecodeError):
        frame, _ = bus.reading.open(stored.subject, stored.body, "", "", True, stored.time_s)
        if frame.source == agent and [TurnAsked.FromString(each).id for each in frame.payloads] == [turn]:
            return bus.users.scope(Inbound(frame, stored.subject, "", 0.0), 0).owner
    return ""
