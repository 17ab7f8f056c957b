"""Waits for the approval of a durable turn's call in such a way that the turn can be parked.

Each attempt at the call asks the desk, and ends with `ApprovalPending` while nobody has decided. Another agent's tool
sends that as its reply. The turn makes the next attempt when the desk wakes it.

The turn's journal records that people were asked. Their decision therefore counts even if the tool's next release would
not ask them, and calls that never needed an approval do not depend on the desk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from contextvars import ContextVar

from ..._lowlevel import current_call
from ..._lowlevel.storage import TurnContext, TurnWaiter
from ...agents._handler_context import Context
from ...approvals import AwaitedApproval, KeyedDesk, Question, SubmittedCall, TurnCall, TurnDesk
from ...errors import Busy, NotConnected, StorageFailed, Unauthorized
from ._approval_wait_notices import waiting
from ._codec import CallTool

RECHECK_S = 6 * 3600.0
"""Seconds after which a parked turn asks again without a wake-up, as it must if its desk has lost the call."""
OUTAGE_S = 2.0
"""Seconds between two attempts while the desk or its storage is unavailable."""
SHORTEST_S = 0.05

SERVED_CALL: ContextVar[tuple[str, CallTool] | None] = ContextVar("agentbus_served_call", default=None)
"""The key and the request of the call that the current task runs for another agent."""


class ApprovalPending(Exception):
    """The tool has not run, because people have not decided. An empty `approval` means that the desk is unavailable."""

    def __init__(self, approval: AwaitedApproval, retry_s: float) -> None:
        super().__init__(f"the call waits for the approval {approval!r}")
        self.approval = approval
        self.retry_s = min(RECHECK_S, max(SHORTEST_S, retry_s))


def turn_call(ctx: Context, describe: Callable[[str], str]) -> TurnCall | None:
    """Return the running call if a durable turn can wait for it. `describe` takes the turn's id."""
    call = current_call()
    served = SERVED_CALL.get()
    if call is None or not call.durable:
        return None
    if isinstance(ctx, TurnContext):
        agent = ctx.me
        turn = ctx.message_id
        event = ctx.event_id
    elif served is not None and served[0] == call.key and served[1].turn:  # A call within that call has another key.
        agent = ctx.sender
        turn = served[1].turn
        event = served[1].turn_event
    else:
        return None
    return TurnCall(
        key=call.key,
        repeatable=call.repeatable,
        description=describe(turn),
        agent=agent,
        turn=turn,
        event=event,
    )


def was_submitted(ctx: Context) -> bool:
    """Return whether an earlier attempt at the running call has asked for an approval."""
    call = current_call()
    if call is None:
        return False
    if isinstance(ctx, TurnContext):
        return ctx.is_marked(f"submitted {call.key}")
    served = SERVED_CALL.get()
    return served is not None and served[0] == call.key and served[1].was_submitted


async def _mark_submitted(ctx: TurnContext) -> None:
    if (call := current_call()) is not None:
        await ctx.mark(f"submitted {call.key}")


async def submitted_call(ctx: Context, desk: KeyedDesk, tool: str) -> SubmittedCall | None:
    """Return what the desk has stored for the running call. An outage is handled as in `approve_turn_call`."""
    call = current_call()
    assert call is not None

    async def attempt() -> SubmittedCall | None:
        try:
            return await TurnDesk(desk).submitted(call.key, tool)
        except Unauthorized:  # This desk may not store calls.
            return None
        except (StorageFailed, NotConnected, Busy) as error:
            raise ApprovalPending(AwaitedApproval(""), OUTAGE_S) from error

    return await until_decided(ctx, attempt)


async def approve_turn_call(ctx: Context, desk: KeyedDesk, question: Question, call: TurnCall) -> None:
    """Return when the call is approved. For another agent's turn, raise `ApprovalPending` instead of waiting."""
    is_stored = False

    async def attempt() -> None:
        nonlocal is_stored
        try:
            undecided = await TurnDesk(desk).decision(question, call)
        except (StorageFailed, NotConnected, Busy) as error:
            if isinstance(error, Busy) and not is_stored:  # The desk may be full.
                raise
            raise ApprovalPending(AwaitedApproval(""), OUTAGE_S) from error
        if undecided is not None:
            is_stored = True
            raise ApprovalPending(AwaitedApproval(question.approval, undecided.question_id), undecided.remaining_s)

    if isinstance(ctx, TurnContext):
        await ctx.promise_end_notice()
        await _mark_submitted(ctx)
    await until_decided(ctx, attempt)


async def until_decided[T](ctx: Context, attempt: Callable[[], Awaitable[T]]) -> T:
    """In a durable turn, repeat an attempt while it raises `ApprovalPending`, and report each question once."""
    if not isinstance(ctx, TurnContext):
        return await attempt()
    waiter = TurnWaiter(ctx)
    reported = {""}
    with ExitStack() as reports:
        while True:
            try:
                return await attempt()
            except ApprovalPending as pending:
                if pending.approval.question_id not in reported:
                    await _mark_submitted(ctx)
                    reported.add(pending.approval.question_id)
                    reports.enter_context(waiting(pending.approval, ctx))
                retry_s = pending.retry_s
            await waiter.wait(retry_s)
