"""Asks for the approval of a submitted request, before the middleware and the method run.

A live request waits for its approval before it is stored. A submitted request is stored already, so its turn waits, and
is parked meanwhile. The journal records the approval, which a retry inherits.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from google.protobuf.message import Message

from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import host_of
from ..approvals import ApprovalDesk, KeyedDesk, Question, TurnCall, TurnDesk, asks_for
from ..errors import AgentBusError, Busy, NotConnected, PayloadTooLarge, StorageFailed, Unauthorized
from ..messaging._encoding._idempotency import hosted_work_key
from ..messaging._encoding._serialization import full_name
from ..runtime._requests._approval_worker import MAX_BYTES
from ..users import claim_of
from ._machine import APPROVED
from ._replaying_context import TurnContext
from ._waiting import RETRY_S, TurnWaiter

SHORTEST_S = 0.05


async def await_approval(ctx: TurnContext, spec: RpcSpec, request: Message) -> None:
    """Return when a submitted request may run. Raises the errors of `KeepingDesk.keep_asking`, except `Busy`."""
    if ctx.is_marked(APPROVED.name) or not asks_for(spec.when, request, ctx.log.bind(behavior=spec.name)):
        return
    if (size := len(ctx.request_bytes)) > MAX_BYTES:
        raise PayloadTooLarge(f"the request has {size} bytes, but a person can approve at most {MAX_BYTES}")
    question = Question(
        approval=spec.approval,
        agent=ctx.me,
        behavior=spec.name,
        sender=ctx.sender,
        message_id=ctx.message_id,
        type=full_name(spec.type),
        payload=ctx.request_bytes,
        wait_s=None,
        origin=ctx.origin,
        user=claim_of(ctx.user, request),
        causes=tuple(filter(None, (ctx.cause, ctx.message_id))),
    )
    waiter = TurnWaiter(ctx)
    while (pause_s := await _ask(ctx, question)) is not None:
        await waiter.wait(max(SHORTEST_S, pause_s))
    await ctx.mark(APPROVED.name)


async def _ask(ctx: TurnContext, question: Question) -> float | None:
    """Return None if the request is approved, or else the seconds after which to ask again without a wake-up."""
    with suppress(StorageFailed, NotConnected, Busy):  # Stored work outlasts a desk that is full or closed.
        if isinstance(desk := host_of(ctx).approvals, KeyedDesk):
            with suppress(Unauthorized):  # This desk may not store calls.
                return await _stored_decision(ctx, desk, question)
        if desk is not None:
            return await _live_decision(desk, question)
    return RETRY_S


async def _stored_decision(ctx: TurnContext, desk: KeyedDesk, question: Question) -> float | None:
    await ctx.promise_end_notice()
    call = TurnCall(
        key=hosted_work_key(ctx.event_id, "approval"),
        repeatable=True,
        description=repr((ctx.me, question.behavior, question.approval, ctx.message_id)),
        agent=ctx.me,
        turn=ctx.message_id,
        event=ctx.event_id,
    )
    undecided = await TurnDesk(desk).decision(question, call)
    return None if undecided is None else undecided.remaining_s


async def _live_decision(desk: ApprovalDesk, question: Question) -> None:
    answered: asyncio.Future[AgentBusError | None] = asyncio.get_running_loop().create_future()
    withdraw = desk.ask_approval(question, answered.set_result)
    try:
        error = await answered
    finally:
        withdraw()
    if error is not None:
        raise error
