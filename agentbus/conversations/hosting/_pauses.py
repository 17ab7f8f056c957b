# pyright: reportPrivateUsage=false
"""Turns the pause of a framework into approvals, and stores the pause so that any process can continue the run.

The text of an `Ask` never decides anything here. An `Ask` that repeats the paused question makes the run wait for the
approvers again. Any other `Ask` abandons the run. Its calls are never made, and their approvals are withdrawn. In a
named chat, an `Ask` on another branch leaves the run paused, but an edit of its question withdraws the approvals.

A signature that was already given for an abandoned run is discarded. If another node asked the approvers, that node
lists the calls for up to 30 more seconds. The calls of a deleted session are not made either, but they stay listed
until they are answered or expire.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import Any, Protocol, runtime_checkable

from ..._concurrency._tasks import OwnedTasks
from ..._lowlevel import Handling
from ...agents._handler_context import Context
from ...errors import ConfigurationError, DeadlineExceeded, PayloadTooLarge, Refused
from .._outages import patient_step
from .._wire_messages import Ask
from ..sessions import Session
from ..sessions._supplied_history import chat_digest
from ..tools._tool_call_approval import ApprovalRule, unapproved_result, wait_for
from ._history import progress_in
from ._turn import HostedTurn
from ._work_scopes import next_scope

REMEMBERED_ASKS = 64
"""The number of repetitions of a paused question whose approvals can be withdrawn. Older approvals expire."""

PausedCall = tuple[str, Mapping[str, Any]]
"""The name of a call, and the arguments that the model wrote."""


@runtime_checkable
class _WithdrawingDesk(Protocol):
    async def _withdraw_stored(self, agent: str, message_ids: Collection[str]) -> None: ...


async def recover_pause(session: Session, ask: Ask) -> None:
    """Continue a paused run if a chat client repeats its request, which would otherwise start a new branch."""
    if (chat := session._chat) is not None:
        pause = (await progress_in(session, chat.unfinished)).get("pause")
        if pause and pause.get("chat") == chat_digest(ask, "").hex():
            await session._resume(chat)
        for messages in chat.replaced:
            await _withdraw(session.ctx, (await progress_in(session, messages)).get("pause", {}).get("asks", ()))


async def stored_pause(turn: HostedTurn) -> dict[str, Any] | None:
    """Return the data of the stored pause if the turn repeats its question. Otherwise abandon the pause."""
    progress, chat = turn._history.progress, turn._history.session._chat
    pause = progress.get("pause")
    # A pause holds approvals, so it must not continue while a chat's tree has a copy of it.
    if pause and pause["question"] == _digest(turn) and (chat.is_resumed if chat else not pause.get("in_tree")):
        return pause["data"]
    await _withdraw(turn.ctx, progress.pop("pause", {}).get("asks", ()))
    return None


async def decide(
    turn: HostedTurn,
    calls: Sequence[PausedCall],
    shown: Sequence[Mapping[str, Any]],
    data: dict[str, Any],
    store: Callable[[], Awaitable[None]] | None,
    places: Sequence[str] = (),
) -> list[str]:
    """Wait for the approvers. Return an empty string for each approved call, and the reason for each other call.

    Args:
        turn: The turn.
        calls: The calls that wait.
        shown: The arguments of each call with their defaults, which the approver's signature covers.
        data: The JSON values from which the adapter can continue the run.
        store: Stores the history together with its progress. It is None if the journal of a durable turn has the run.
        places: Identifies each call within a durable turn that has a `store`, because such a turn skips earlier pauses.

    Raises:
        ConfigurationError: The agent has no approvers.
    """
    if not turn._approval:
        raise ConfigurationError(
            f"the agent has paused, because {calls[0][0]!r} needs a person's approval. Set the approval name with "
            'Hosted(..., approval="NAME"), and add an Approvals agent to the node'
        )
    if store is None:
        async with OwnedTasks() as tasks:
            pairs = zip(calls, shown, strict=True)
            steps = (turn.step(f"approve {call[0]}", partial(_decision, turn, call, each)) for call, each in pairs)
            reasons: list[str] = await asyncio.gather(
                *(tasks.spawn(step, "approval", expected=Exception) for step in steps)
            )
        if turn._history.session._outdated is None:
            await turn._history.store_progress()  # fails if the session has been deleted
        return reasons
    caller = (turn.ctx.origin, *turn.ctx.user) if turn.ctx.user else turn.ctx.origin
    history = turn._history
    signed = [(name, arguments) for (name, _), arguments in zip(calls, shown, strict=True)]
    asked = sha256(ascii((caller, signed)).encode()).hexdigest()
    earlier = history.progress.get("pause", {})
    is_own = not turn.durable or turn.ctx.message_id in earlier.get("asks", ())  # An approval ends with a durable turn.
    decided: dict[str, str] = earlier["decided"] if is_own and earlier.get("calls") == asked else {}
    asks = [*earlier.get("asks", ()), turn.ctx.message_id][-REMEMBERED_ASKS:]
    pause = {"question": _digest(turn), "chat": chat_digest(turn._ask, "").hex(), "asks": asks}
    in_tree = history.session._chat is not None
    history.progress["pause"] = pause | {"data": data, "in_tree": in_tree, "calls": asked, "decided": decided}
    await store()

    async def wait(number: int) -> None:
        with next_scope(places[number] if places else "pause", calls[number]).entered():
            decision = partial(_decision, turn, calls[number], shown[number])
            decided[str(number)] = await patient_step(turn.ctx, "approve", decision)
        if len(decided) < len(calls) and not turn.durable:  # the desk gives each answer only once
            await history.store_progress()

    async with OwnedTasks() as tasks:
        undecided = [number for number in range(len(calls)) if str(number) not in decided]
        await asyncio.gather(*(tasks.spawn(wait(number), "approval", expected=Exception) for number in undecided))
    reasons = [decided.pop(str(number)) for number in range(len(calls))]
    # Without a journal, the calls need new approvals after a crash. The write fails if the session has been deleted.
    await history.store_progress()
    del history.progress["pause"]
    return reasons


async def _decision(turn: HostedTurn, call: PausedCall, shown: Mapping[str, Any]) -> str:
    try:
        with next_scope("approve", call).entered():
            await turn._reporting_waits(wait_for(ApprovalRule(turn._approval), call[0], shown, turn.ctx), _digest(turn))
    except (Refused, DeadlineExceeded, PayloadTooLarge, ValueError) as error:
        return str(unapproved_result(call[0], error))
    return ""


async def _withdraw(ctx: Context, message_ids: Collection[str]) -> None:
    if any(message_ids) and isinstance(desk := Handling(ctx).host.approvals, _WithdrawingDesk):
        await desk._withdraw_stored(ctx.me, set(message_ids) - {""})


def _digest(turn: HostedTurn) -> str:
    return sha256(b"".join([turn.text.encode("utf-8", "replace"), *(each.data for each in turn.images)])).hexdigest()
