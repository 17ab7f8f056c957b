"""Wakes the turns that wait for the result of another turn.

A waiting turn stores a key that names the awaited turn, and then checks that turn again. The awaited turn reads these
keys after its end. It wakes each turn with a durable event, because the waiting turn's agent may be down.

A turn that receives an error keeps its key, because a retry must not ship an order that this turn has refunded.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress

from google.protobuf.message import DecodeError

from .._support._storage_defaults import STORAGE_S
from ..agents._handler_context import Context, bus_of, host_of
from ..errors import Refused, SubjectError
from ..messaging._encoding._serialization import full_name
from ..storage._bucket_reserve import using_reserve
from ..storage._store_access import stream_of
from ._codec import NOTICE_FORMAT, TurnAsked, WaitingTurn
from ._failed_turns import read_failed
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._parked_turns import REDELIVERY_S
from ._reopening import can_reopen
from ._replaying_context import TurnContext

KEEP_S = 2 * REDELIVERY_S
"""The TTL of a key. A parked turn runs again within `REDELIVERY_S`, and then renews its key."""
FAILED_S = 90 * 86400
"""The TTL of the key of a turn that has received an error. `WaitingTurn.woken` marks such a key."""


def _prefix(waiting_agent: str, agent: str, turn: str) -> str:
    return f"{waiting_agent}.awaits.{key_of(agent, turn).replace('.turns.', '.')}"


async def register_waiting(ctx: TurnContext, agent: str, turn: str, *, has_failed: bool = False) -> None:
    """Store that the turn of `ctx` waits for the journal `turn` of `agent`, or is about to receive its error."""
    bucket = await bus_of(ctx).shared(JournalStore).bucket()
    key = f"{_prefix(ctx.me, agent, turn)}.{key_of(ctx.me, ctx.first_event_id).rpartition('.')[2]}"
    waiting = WaitingTurn(id=ctx.message_id, behavior=ctx.behavior, woken=has_failed)
    with using_reserve():
        await bucket.put(key, waiting.SerializeToString(), ttl_s=FAILED_S if has_failed else KEEP_S)


async def _waiting_turns(ctx: Context, turn: str) -> AsyncIterator[tuple[str, WaitingTurn]]:
    """Yield the agent and the record of each turn that waits, or has waited, for a turn of this agent."""
    stream = stream_of(await bus_of(ctx).shared(JournalStore).bucket())
    revision = 0
    while (found := await stream.first_after(f"{_prefix('*', ctx.me, turn)}.*", revision)) is not None:
        revision = found.entry.revision
        with suppress(DecodeError):
            if (waiting := WaitingTurn.FromString(found.entry.value)).behavior.isidentifier():
                yield found.entry.key.partition(".")[0], waiting


async def wake_waiting(ctx: Context, turn: str) -> None:
    """Wake the turns that wait for an ended turn of this agent. Raises the errors of the storage."""
    port = host_of(ctx).port
    async for agent, waiting in _waiting_turns(ctx, turn):
        with suppress(SubjectError):
            subject = port.bus.subjects.durable(full_name(TurnAsked), f"{agent}.{waiting.behavior}")
            await port.store(subject, TurnAsked(format=NOTICE_FORMAT, wakes=waiting.id), 0, "", STORAGE_S)


async def refuse_if_error_was_handled(ctx: Context, turn: str) -> None:
    """Raise `Refused` if another turn has received the error of a failed turn, and may have compensated for it."""
    journals = bus_of(ctx).shared(JournalStore)
    async for agent, waiting in _waiting_turns(ctx, turn):
        if not waiting.woken:
            continue
        if (listed := await read_failed(await journals.bucket(), agent, waiting.id)) is not None:
            is_handled = listed.may_have_compensated
        else:
            replay = await (await journals.journal(agent, waiting.id)).read()
            is_handled = not can_reopen(replay)
        if is_handled:
            raise Refused(
                f"the turn {waiting.id!r} of {agent!r} has received the error of turn {turn!r}, and may have "
                "compensated for it. Check that turn. Then dismiss the failed turn, or pass --force."
            )
