"""The requests with which callers and other agents control an existing turn."""

from __future__ import annotations

from .._support._message_limits import STREAMING_CONCURRENCY
from ..agents._agent import Agent
from ..agents._decorators import rpc
from ..agents._handler_context import Context, host_of
from ..agents._instance_behaviors import definition_of
from ..declared._codec import declaration_of
from ..errors import SchemaMismatch, Unauthorized
from ..runtime._durable._durable_consumer import OPERATOR
from ._caller_checks import check_reader
from ._codec import CancelTurn, JoinTurn, TurnCancelled, TurnJoined, TurnWoken, WakeTurn, WithdrawTurn
from ._end_notices import write_end_notice
from ._held_sessions import release_sessions
from ._journal_store import JournalStore
from ._manual_retry import RETRY_HANDLER
from ._parked_turns import ParkedTurnsByBehavior, wake_turn
from ._sender_replies import check_stored_reply, joined_reply
from ._turn_runner import wake_awaiting
from ._waiting_callers import store_answer


@rpc(CancelTurn, TurnCancelled, concurrency=STREAMING_CONCURRENCY)
async def _cancel_turn(_: object, asked: CancelTurn, ctx: Context) -> TurnCancelled:
    if asked.HasField("submitted"):
        from ._accepting import begin_early

        await begin_early(ctx, asked)
    signer = ctx._inbound and ctx._inbound.opened  # pyright: ignore[reportPrivateUsage]
    if signer and signer.role != OPERATOR:  # Without identities, an operator looks like any other caller.
        await check_reader(ctx, asked.id, trusts_requester=True)
    journals = ctx._port().bus.shared(JournalStore)  # pyright: ignore[reportPrivateUsage]
    journal = await journals.journal(ctx.me, asked.id)
    await journal.cancel()
    if running := journals.running.get((ctx.me, asked.id)):
        running.check_now()
    replay = await journal.read()
    await release_sessions(ctx, asked.id, replay)
    await write_end_notice(await journals.bucket(), ctx.me, replay)
    await wake_turn(ctx, asked.id)
    await wake_awaiting(ctx, asked.id)  # The turn's event may wait long for a free slot.
    return TurnCancelled()


@rpc(WakeTurn, TurnWoken, concurrency=STREAMING_CONCURRENCY)
async def _wake_turn(_: object, asked: WakeTurn, ctx: Context) -> TurnWoken:
    if asked.HasField("awaited_by"):
        methods = host_of(ctx).port.bus.shared(ParkedTurnsByBehavior).awaited_by(ctx.me, asked.awaited_by)
        return TurnWoken(awaited=[TurnWoken.Method(agent=each.agent, name=each.name) for each in sorted(methods)])
    await (store_answer(ctx, asked.id, asked.question) if asked.question else wake_turn(ctx, asked.id))
    return TurnWoken()


@rpc(WithdrawTurn, TurnCancelled, concurrency=STREAMING_CONCURRENCY)
async def _withdraw_turn(_: object, asked: WithdrawTurn, ctx: Context) -> TurnCancelled:
    if not asked.id.startswith(f"{ctx.sender}:{ctx.sender_epoch}:"):
        raise Unauthorized(f"{ctx.sender!r} did not request the turn {asked.id!r}. Only its caller can withdraw it.")
    journal = await ctx._port().bus.shared(JournalStore).journal(ctx.me, asked.id)  # pyright: ignore[reportPrivateUsage]
    await journal.withdraw()
    return TurnCancelled()


@rpc(JoinTurn, TurnJoined, concurrency=STREAMING_CONCURRENCY)
async def _join_turn(agent: Agent, asked: JoinTurn, ctx: Context) -> TurnJoined:
    """Join the chunks of a turn. Without a behavior, only check whether the sender may read them."""
    await check_reader(ctx, asked.id, trusts_requester=bool(asked.behavior))
    if not asked.behavior:
        return TurnJoined(is_provisional=not await check_stored_reply(ctx, asked.id))
    spec = next((spec for spec in definition_of(agent).behaviors.rpc if spec.name == asked.behavior), None)
    if spec is None or spec.join is None:
        raise SchemaMismatch(f"agent {ctx.me!r} has no behavior {asked.behavior!r} with join=")
    return TurnJoined(answer=await joined_reply(ctx, spec, asked.id), declaration=declaration_of(spec.reply))


CONTROL_HANDLERS = (_cancel_turn, _withdraw_turn, _join_turn, _wake_turn, RETRY_HANDLER)
"""Each agent with a durable method gets these behaviors."""
