"""Wakes the turns that wait for the result of a submitted turn.

A waiting turn stores a key that names the awaited turn, and then checks that turn again. The awaited turn reads these
keys after its end. It wakes each turn with a durable event, because the waiting turn's agent may be down.
"""

from __future__ import annotations

from contextlib import suppress

from google.protobuf.message import DecodeError

from ..._support._storage_defaults import STORAGE_S
from ...agents._handler_context import Context, bus_of, host_of
from ...errors import SubjectError
from ...messaging._encoding._serialization import full_name
from .._bucket_reserve import using_reserve
from .._key_value_bucket import Bucket
from .._store_access import stream_of
from ._codec import NOTICE_FORMAT, TurnAsked, WaitingTurn
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._parked_turns import REDELIVERY_S

KEEP_S = 2 * REDELIVERY_S
"""The TTL of a key. A parked turn runs again within `REDELIVERY_S`, and then renews its key."""


def _prefix(waiting_agent: str, agent: str, turn: str) -> str:
    return f"{waiting_agent}.awaits.{key_of(agent, turn).replace('.turns.', '.')}"


async def register_waiting(bucket: Bucket, waiting_agent: str, waiting: WaitingTurn, agent: str, turn: str) -> None:
    """Store that the turn `waiting` must be woken when the journal `turn` of `agent` ends."""
    key = f"{_prefix(waiting_agent, agent, turn)}.{key_of(waiting_agent, waiting.id).rpartition('.')[2]}"
    with using_reserve():
        await bucket.put(key, waiting.SerializeToString(), ttl_s=KEEP_S)


async def wake_waiting(ctx: Context, turn: str) -> None:
    """Wake the turns that wait for an ended turn of this agent. Raises the errors of the storage."""
    bus, port = bus_of(ctx), host_of(ctx).port
    stream = stream_of(await bus.shared(JournalStore).bucket())
    revision = 0
    while (found := await stream.first_after(f"{_prefix('*', ctx.me, turn)}.*", revision)) is not None:
        revision = found.entry.revision
        with suppress(DecodeError, SubjectError):
            if (waiting := WaitingTurn.FromString(found.entry.value)).id:
                topic = f"{found.entry.key.partition('.')[0]}.{waiting.behavior}"
                notice = TurnAsked(format=NOTICE_FORMAT, wakes=waiting.id)
                await port.store(bus.subjects.durable(full_name(TurnAsked), topic), notice, 0, "", STORAGE_S)
