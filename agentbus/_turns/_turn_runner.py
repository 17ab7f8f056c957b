"""Runs the handler of a durable turn from the start, in the process that received the turn."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial

from google.protobuf.message import DecodeError, Message

from .. import _upward as upward
from .._model_and_tool_metrics import MeteredTurn, metered_turn, turn_outcomes
from .._support._variable_block import VariableBlock
from ..agents._behavior_specs import TURNS_OF, RpcSpec
from ..agents._handler_context import Context, bus_of, host_of
from ..agents._instance_behaviors import definition_of
from ..agents._ranks import rank_of
from ..agents._repetition._comparison import differs_only_in_time
from ..agents._repetition._decisions import DECISION, Decision
from ..agents._repetition._model import Period
from ..agents._repetition._running import RUNNING
from ..agents._repetition._stop_errors import given_up
from ..declared._codec import declaration_of
from ..declared._sender_conflicts import ConflictingDeclaration, parser_for
from ..errors import AgentBusError, CheckpointInvalid
from ..messaging._encoding._serialization import full_name
from ..observability._counters import Counters
from ..runtime._behaviors._task_errors import failure_of
from ..runtime._durable._durable_worker import DurableWorker, Superseded
from ..runtime._durable._undeclared_retries import check_undeclared
from ..runtime._requests._async_generator_cancellation import drive
from ..storage._store_interface import Delete
from ..storage.turns._model import TurnLost, TurnNotFound, died, dropped
from ..transports._interface import ConsumerSpec, Job
from ._admission import admit_start
from ._awaited_turns import abandoned_turns
from ._caller_checks import admission_of, read_admission
from ._cancelling import cancel
from ._codec import TurnAsked, WaitingTurn, not_retryable
from ._end_notices import write_end_notice
from ._failed_turns import report_failure
from ._failure_rules import end_of
from ._held_sessions import release_sessions
from ._journal_feed import JournalFeeds
from ._journal_store import JournalStore
from ._journal_sweeper import JournalSweeper
from ._journal_writer import FORGOTTEN_S, TurnJournal
from ._lost_journals import recreate_journal
from ._machine import PartEntry, TurnClaimed, TurnEnded
from ._orphaned_queues import warn_of_orphaned_queues
from ._parked_turns import ParkedTurns, ParkedTurnsByBehavior, read_wait, wait_key
from ._reopening import hook_progress, is_final
from ._replay_state import ReplayState
from ._replaying_context import TurnContext
from ._stop_errors import differing_chunk
from ._stranded_turns import can_await_rollback, durable_spec, is_method_gone, stranded
from ._turn_facts import TurnFacts
from ._turn_ranks import assign_rank
from ._turn_receipts import inherit_steps
from ._undone_turns import needs_hook
from ._waiting import TurnWaits
from ._wrapped_run import Method, WrappedRun

ARRIVAL_S = 1.0
"""Seconds within which a request that was sent has become a turn."""
FRESH_S = 1.0
"""A request younger than this cannot come from a backup, so its first delivery does not check for the journal."""
CLOCK_SKEW_S = 60.0
"""How far an earlier run's clock may differ from the broker's clock and this run's clock."""


async def run(
    ctx: Context, asked: TurnAsked, spec: RpcSpec, method: Method, error: Exception | None = None
) -> Exception | None:
    """Run or resume a turn until it ends. Return the error that the handler raised in this process, if any.

    Args:
        ctx: The context of the event that delivered the turn.
        asked: That event.
        spec: The durable behavior.
        method: Its method.
        error: An error that ends the turn before the handler runs.

    Raises:
        Parked: The turn waits, and is continued by a later delivery.
        Superseded: Another process has taken over the turn.
        StorageFailed: The journal cannot be written. The turn is continued later.
    """
    shelf = bus_of(ctx).shared(JournalStore)
    behavior = spec.name
    request, error = _read_request(ctx, spec, asked, error)
    readable = request if error is None else None
    error = error or assign_rank(ctx, spec, asked, request)
    parked = bus_of(ctx).shared(ParkedTurnsByBehavior)[ctx.me, behavior]
    method = parked.paced(_job(ctx), rank_of(ctx), method)
    journal = parked.resumed.take_journal(_job(ctx))
    journal = journal or await shelf.journal(ctx.me, asked.id, admission_of(ctx, behavior, asked))
    is_converted = await _is_converted(ctx, behavior, asked)
    if (course := await _claim(ctx, asked, spec, journal)) is None:
        return None
    shelf.running[ctx.me, asked.id] = journal
    course.event = ctx.message_id
    course.start_retry()
    waits = TurnWaits(ctx, parked, _job(ctx), asked.id, journal)
    cancelled = False
    with metered_turn(ctx, durable_id=asked.id, behavior=behavior, sender=asked.sender) as turn:
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(journal.write(), name=f"{ctx.me}: journal")
                await inherit_steps(ctx, asked, journal, course)
                end: TurnEnded | None = None
                if (hook := hook_progress(course)) is not None:
                    error = given_up(hook)
                elif ctx.delivery is not None and ctx.delivery.last:
                    error = died()
                elif error is None:
                    turn_ctx = TurnContext(ctx, asked, journal, course, waits)
                    end = await _run_method(turn_ctx, asked, spec, method, request, is_converted=is_converted)
                    error = end.failure
                # Without `end`, the handler has not seen the error, so it has undone nothing.
                end = end or TurnEnded(error, is_final=False)
                course.ended = _end(asked, course, await _after_hook(ctx, asked, spec, readable, journal, course, end))
                journal.add(course.ended)
                journal.close()
        except BaseExceptionGroup as errors:
            raised = errors.exceptions[0]  # `inherit_steps` may repeat the error of the writer
            if not isinstance(raised, TurnLost):
                raise raised from None
            course.ended = (await journal.read()).ended
            if course.ended is None:
                raise Superseded(str(raised)) from None
            error, cancelled = None, True
        _count(turn, turn_outcomes(ctx, behavior), error, cancelled=cancelled)
    await after_end(ctx, asked.id, course)
    await report_failure(ctx, asked, behavior, course, error)
    await waits.close()
    return error


async def _run_method(
    ctx: TurnContext, asked: TurnAsked, spec: RpcSpec, method: Method, request: Message, *, is_converted: bool
) -> TurnEnded:
    if spec.signals:
        ctx.signals = upward.open_signals(ctx.steps, asked, spec)
    async with ctx.waits.parkable():
        with VariableBlock(DECISION, Decision.parse(asked.receipt.decision)):
            error = await _handle(ctx, spec, method, request, is_converted=is_converted)
        ctx.steps.raise_if_stopped()
        ctx.waits.hand_over_after(error)
    call = ctx.middleware_call
    ctx.middleware_call = None  # It refers to the context.
    return end_of(ctx.steps, error, is_overdue=call is not None and call.is_overdue)


async def _after_hook(
    ctx: Context,
    asked: TurnAsked,
    spec: RpcSpec,
    request: Message | None,
    journal: TurnJournal,
    course: ReplayState,
    end: TurnEnded,
) -> TurnEnded:
    """Run the `@on_final_failure` hook of a turn that has failed with a readable request, and return the turn's end."""
    if request is None or not needs_hook(definition_of(host_of(ctx).agent), spec.name, course, end):
        return end
    from ._failure_hook import run_turn_hook

    return await run_turn_hook(ctx, asked, spec.name, request, journal, course, end)


def _read_request(
    ctx: Context, spec: RpcSpec, asked: TurnAsked, error: Exception | None
) -> tuple[Message, Exception | None]:
    """Return the request, and the error that ends the turn. A copy of another release may have accepted the request."""
    try:
        if not asked.declaration and (asked.receipt.reopens or getattr(_job(ctx), "is_retried_letter", False)):
            check_undeclared(spec.type, asked.request)
        return parser_for(spec.type, asked.declaration)(asked.request), error
    except ConflictingDeclaration as conflict:
        return spec.type(), conflict


async def _is_converted(ctx: Context, behavior: str, asked: TurnAsked) -> bool:
    """Return whether a release up to 0.5.0 has stored the request, which it did after the middleware had run."""
    if asked.receipt.began_in_format_8 or behavior not in host_of(ctx).turn_middleware:
        return False
    return await read_admission(await bus_of(ctx).shared(JournalStore).bucket(), ctx.me, asked.id) is None


async def _claim(ctx: Context, asked: TurnAsked, spec: RpcSpec, journal: TurnJournal) -> ReplayState | None:
    """Claim a turn, and return the state to replay. The result is None if this delivery must not run the handler."""
    delivery = ctx.delivery
    assert delivery is not None
    may_be_gone = delivery.attempt == 1 and ctx.clock() - delivery.stored_s > FRESH_S
    if may_be_gone and not await journal.exists() and not await recreate_journal(ctx, asked, journal):
        ctx.log.warning("skipped a turn whose journal has been removed", turn=asked.id)
        return None
    await admit_start(ctx, asked, journal)
    behavior, declaration = spec.name, declaration_of(spec.reply)
    claim = TurnClaimed(ctx.message_id, ctx.node, asked.reader_inbox, asked.caller_inbox, behavior, declaration)
    try:
        # A first delivery can wait in the connection of a paused process until the broker has delivered the turn again.
        # If no process runs the turn, as after a restore, the next delivery takes it over.
        course = await journal.take(claim, first=delivery.attempt == 1, may_take_over=_job(ctx).attempt > 1)
    except TurnLost as lost:
        raise Superseded(str(lost)) from None
    if course is None:
        if delivery.attempt > 1 and (course := await journal.read()).ended is not None:
            await after_end(ctx, asked.id, course)  # its process may have died before it could do that
            if course.event == ctx.message_id:
                await report_failure(ctx, asked, behavior, course)
        elif delivery.attempt > 1 and not await journal.exists() and await recreate_journal(ctx, asked, journal):
            return await _claim(ctx, asked, spec, journal)
        return None
    return course


def _end(asked: TurnAsked, course: ReplayState, end: TurnEnded) -> TurnEnded:
    """Return the last entry of a journal. Its error is not retryable if a repeated request would only get it again."""
    if end.failure is not None and asked.receipt.place and is_final(course, end):
        return TurnEnded(not_retryable(end.failure), end.cause, is_final=True)
    return end


def _job(ctx: Context) -> Job:
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    assert inbound is not None
    assert inbound.job is not None
    return inbound.job


def has_started(ctx: Context, behavior: str) -> bool:
    """Return whether this delivery is known to continue a turn that has started and has not ended."""
    return bus_of(ctx).shared(ParkedTurnsByBehavior)[ctx.me, behavior].resumed.has_journal(_job(ctx))


async def after_end(ctx: Context, turn: str, course: ReplayState) -> None:
    """Release what an ended turn has held. This may be repeated, and must be repeated if it raises an error."""
    await release_sessions(ctx, turn, course)
    await write_end_notice(await host_of(ctx).port.bus.shared(JournalStore).bucket(), ctx.me, course)
    await _cancel_sub_turns(ctx, course)


async def wake_awaiting(ctx: Context, turn: str) -> None:
    """Wake the turns that wait for the result of an ended turn."""
    from ._awaiting import wake_waiting

    await wake_waiting(ctx, turn)


def start_parking(worker: DurableWorker, consumer: ConsumerSpec) -> ParkedTurns:
    """Look after the waiting turns and the journals of a worker until the result is stopped."""
    ctx = Context(worker.host)
    parked = ParkedTurns(worker, consumer, lambda wait: _fail(ctx, wait, dropped()), partial(fail_if_stranded, ctx))
    parked.start()
    bus_of(ctx).shared(JournalFeeds).ports[ctx.me] = worker.host.port
    first_method = next(spec.name for spec in worker.host.behaviors.rpc if spec.durable)
    if worker.spec.name == TURNS_OF + first_method:  # These tasks serve all methods.
        parked.run_until_stopped(JournalSweeper(bus_of(ctx), ctx.me).run, "old journals")
        parked.run_until_stopped(partial(warn_of_orphaned_queues, ctx, consumer), "renamed methods")
    return parked


async def fail_if_stranded(ctx: Context, turn: str) -> bool:
    """Return whether no copy has the method or the signals of a waiting turn. Raises the errors of the storage.

    Such a turn is ended if others wait for it. Any other turn can continue after a rollback.
    """
    bucket = await bus_of(ctx).shared(JournalStore).bucket()
    wait = await read_wait(bucket, ctx.me, turn)
    if wait is not None and wait.signals and (spec := durable_spec(ctx, wait.behavior)) is not None:
        from ._removed_signals import wake_if_signal_is_gone

        return await wake_if_signal_is_gone(ctx, wait, spec)
    if wait is None or not await is_method_gone(ctx, bucket, wait.behavior):
        return False
    if not await can_await_rollback(await bus_of(ctx).shared(JournalStore).journal(ctx.me, turn)):
        await _fail(ctx, wait, stranded(ctx.me, wait.behavior))
        await bucket.commit([Delete(wait_key(ctx.me, turn), ttl_s=FORGOTTEN_S)])
    return True


async def _fail(ctx: Context, wait: WaitingTurn, error: Exception) -> bool:
    """End a waiting turn that cannot continue. Return False if it had ended before."""
    shelf = host_of(ctx).port.bus.shared(JournalStore)
    journal = await shelf.journal(ctx.me, wait.id)
    try:
        was_open = (await journal.read()).ended is None
        await journal.cancel(error)
    except TurnNotFound, CheckpointInvalid:  # The journal is gone too.
        return False
    if was_open:
        ctx.log.error("a waiting turn has failed", turn=wait.id, behavior=wait.behavior, error=str(error))
        count_error(turn_outcomes(ctx, wait.behavior), error)
    replay = await journal.read()
    await after_end(ctx, wait.id, replay)
    if was_open:
        await report_failure(ctx, TurnAsked(id=wait.id), wait.behavior, replay)
    await wake_awaiting(ctx, wait.id)
    return was_open


def _count(turn: MeteredTurn, outcomes: Counters, error: Exception | None, *, cancelled: bool) -> None:
    """Record how a turn has ended. A cancelled turn counts as expired."""
    if error is not None:
        turn.outcome = "failed"
        turn.fail(error)
        count_error(outcomes, error)
    elif cancelled:
        turn.outcome = "cancelled"
        outcomes.expired += 1
    else:
        turn.outcome = "done"
        outcomes.handled += 1


def count_error(outcomes: Counters, error: Exception) -> None:
    """Count a turn that has failed or was refused."""
    outcomes.note_error(error)
    outcomes.count_error(error)


async def _cancel_sub_turns(ctx: Context, course: ReplayState) -> None:
    """Cancels what a turn that has ended has left running at other agents."""
    for turn in sorted(course.sub_turns | abandoned_turns(course)):
        try:
            try:
                await cancel(ctx, ctx._port(), turn)  # pyright: ignore[reportPrivateUsage]
            except TurnNotFound:  # the request may still be on its way
                await asyncio.sleep(ARRIVAL_S)
                await cancel(ctx, ctx._port(), turn)  # pyright: ignore[reportPrivateUsage]
        except TurnNotFound:
            continue
        except AgentBusError as error:
            ctx.log.warning("a sub-turn could not be cancelled, and runs to its end", turn=turn, error=str(error))


def _is_equivalent(facts: TurnFacts, part: Message, stored: bytes) -> bool:
    """Return whether a replayed chunk equals a stored chunk, apart from fields that hold the current time in both."""
    try:
        earlier = type(part).FromString(stored)
    except DecodeError:
        return False
    earlier_runs = Period(facts.stored_s - CLOCK_SKEW_S, facts.started_s + CLOCK_SKEW_S)
    return differs_only_in_time(earlier, earlier_runs, part, Period(facts.started_s, facts.clock()))


async def _handle(
    ctx: TurnContext, spec: RpcSpec, method: Method, request: Message, *, is_converted: bool
) -> Exception | None:
    """Run the handler in its middleware, and store its new chunks. Return the error that ended it, if any."""
    reply, journal, course = spec.reply, ctx.facts.journal, ctx.facts.replay

    async def store(parts: AsyncIterator[Message]) -> None:
        async for part in parts:
            ctx.steps.raise_if_interrupted()
            if not isinstance(part, reply):
                raise TypeError(f"the turn has yielded a {type(part).__name__}, not a {full_name(reply)}")
            payload = part.SerializeToString(deterministic=True)
            if course.last_retry is not None and course.differs(payload):  # The handler may have reported the outage.
                journal.add(course.abandon_chunks())
            # A single reply is the last chunk, so its readers simply keep the stored one.
            is_compared = ctx.compares_chunks and not spec.single_reply
            if is_compared and course.differs(payload, partial(_is_equivalent, ctx.facts, part)):
                raise ctx.facts.stop(differing_chunk())
            if course.speak():
                journal.add(PartEntry(payload))
            if journal.behind:
                await journal.stored()

    try:
        with ctx.steps.root.entered(), VariableBlock(RUNNING, ctx.messages):
            if spec.approval and ctx.is_submitted:
                from ._submitted_approval import await_approval

                await await_approval(ctx, spec, request)
            if (middleware := host_of(ctx).turn_middleware.get(spec.name)) is None:
                await drive(method(request, ctx), store)
            else:
                await WrappedRun(ctx, spec, method, store, is_converted=is_converted).run(middleware, request)
    except BaseException as raised:
        error = failure_of(raised)
        if error is None:
            raise
        return error
    return None
