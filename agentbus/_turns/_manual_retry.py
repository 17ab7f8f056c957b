"""Retries a failed turn at an operator's request.

Only an agent may publish its own turns, so the agent does the work. The retry is a new turn with the sender, user,
budget and keys of the failed turn. Its event carries the inherited steps, because the old journal may be gone. Its id
is derived from the failed turn's event, so a repeated or concurrent request starts no second turn.
"""

from __future__ import annotations

from hashlib import sha256

from .._support._message_limits import STREAMING_CONCURRENCY
from .._support._storage_defaults import STORAGE_S
from ..agents._decorators import rpc
from ..agents._handler_context import Context, bus_of, host_of
from ..agents._repetition._codec import decode_resolution, encode_resolution
from ..agents._repetition._decisions import Decision
from ..agents._repetition._model import Resolution
from ..agents._request_and_gather import Speaker
from ..errors import Refused, SchemaMismatch, Unauthorized
from ..messaging._bus import Bus
from ..messaging._encoding._caller_scope import CallerScope
from ..messaging._encoding._causes._codec import read_causes
from ..messaging._encoding._serialization import Cause
from ..messaging._encoding._user_statements import LIFETIME_S, expiry_s
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import read_confirmed
from ._caller_checks import admission_of, check_reader
from ._codec import RETRY_FORMAT, FailedTurn, FailedTurnData, RetryStarted, RetryTurn, TurnAsked, TurnReceipt
from ._failed_turns import read_data, read_failed, unlist
from ._journal_store import JournalStore
from ._retry_links import link_retry
from ._undone_turns import check_decision, start_over

RECEIPTS_S = 86400
"""Seconds for which a receiver remembers an id by default."""
RETRY_S = 6 * STORAGE_S
"""The timeout of a `RetryTurn`, which needs several reads and writes."""


async def request_retry(
    speaker: Speaker,
    failed: FailedTurn,
    *,
    force: bool = False,
    resolution: Resolution | None = None,
    is_by_caller: bool = False,
) -> str:
    """Ask the agent of a failed turn to retry it, and return the id of the new turn. Raises `Refused`."""
    request = RetryTurn(id=failed.id, force=force, resolution=encode_resolution(resolution))
    if is_by_caller:
        request.is_by_caller = True
    else:
        request.user = await _renewed_user(bus_of(speaker), failed)
    try:
        return (await speaker.request(request, RetryStarted, to=failed.agent, timeout_s=RETRY_S)).id
    except SchemaMismatch:
        raise Refused(
            f"a copy of agent {failed.agent!r} has no durable method, so it cannot retry turns. Run all copies with "
            f"the method {failed.behavior!r}, and try again."
        ) from None


async def _renewed_user(bus: Bus, failed: FailedTurn) -> bytes:
    """Return the operator's renewal of the statement about a turn's user, if that statement is running out."""
    data = None if bus.guard is None else await read_data(await bus.shared(JournalStore).bucket(), failed)
    if data is None or not (cause := _cause_of(data)).user or not bus.users.user(cause.user, cause.first, 0):
        return b""
    now_s = bus.clock_us() / 1e6
    is_running_out = expiry_s(cause.user) - now_s < LIFETIME_S / 2
    return bus.users.renewal(cause.user, now_s, LIFETIME_S / 2) if is_running_out else b""


@rpc(RetryTurn, RetryStarted, concurrency=STREAMING_CONCURRENCY)
async def _retry_turn(_: object, request: RetryTurn, ctx: Context) -> RetryStarted:
    is_by_caller = request == RetryTurn(id=request.id, is_by_caller=True)
    if not is_by_caller:
        _check_operator(ctx)
    journals = bus_of(ctx).shared(JournalStore)
    bucket = await journals.bucket()
    if (failed := await read_failed(bucket, ctx.me, request.id)) is None:
        raise Refused(f"turn {request.id!r} is not listed as failed. It may have been retried or dismissed.")
    if (data := await read_data(bucket, failed)) is None:
        raise Refused(f"the request of turn {failed.id!r} is not stored. Finish its work by hand, and dismiss it.")
    _check_method(ctx, failed)
    if is_by_caller:
        await _check_caller(ctx, data)
    is_undone = check_decision(failed, data.asked, decode_resolution(request.resolution))
    starts_over = is_undone and decode_resolution(request.resolution) is Resolution.NEW
    if not request.force:
        failed.may_have_compensated &= not is_undone  # The operator has decided what the undo means.
        failed.had_effect &= not starts_over  # No message is repeated.
        _check_safe(failed, ctx.clock() - data.asked.first_stored_s, from_turn=data.asked.from_turn)

    if data.asked.submission.id and not request.force:
        from ._awaiting import refuse_if_error_was_handled

        await refuse_if_error_was_handled(ctx, failed.id)

    cause = _verified_cause(ctx, data, request.user)
    asked = _new_turn(ctx, data, request)
    if starts_over:
        start_over(asked)
    revision = await _receipt_revision(bucket, asked.receipt) if asked.receipt.place else None
    journal = await journals.journal(ctx.me, asked.id, admission_of(ctx, failed.behavior, asked))
    await journal.begin(data.owner, receipt_key=asked.receipt.place)
    if revision is not None:  # The caller's next repetition joins the new turn.
        await bucket.update(asked.receipt.place, asked.receipt.SerializeToString(), revision)
    topic = f"{ctx.me}.{failed.behavior}"
    await ctx._publish_durably(asked, topic, data.hops, cause, None, None)  # pyright: ignore[reportPrivateUsage]
    await link_retry(bucket, ctx.me, failed.id, asked.id)
    await unlist(bucket, ctx.me, failed.id)
    ctx.log.info("a turn was retried", turn=failed.id, new_turn=asked.id, by=ctx.sender)
    return RetryStarted(id=asked.id)


RETRY_HANDLER = _retry_turn
"""Each agent with a durable method gets this behavior, whose own name must not clash with the agent's methods."""


def _check_operator(ctx: Context) -> None:
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    signer = inbound and inbound.opened
    if bus_of(ctx).guard is not None and not (signer and signer.role == "operator"):
        raise Unauthorized(f"{ctx.sender!r} may not retry turns. Use an identity with the role operator.")


async def _check_caller(ctx: Context, data: FailedTurnData) -> None:
    """Admit a caller who could also reopen the turn by repeating its request."""
    if not data.asked.receipt.place or ctx._caller_scope().owner != data.owner:  # pyright: ignore[reportPrivateUsage]
        _check_operator(ctx)
    await check_reader(ctx, data.asked.id, trusts_requester=False)


def _check_method(ctx: Context, failed: FailedTurn) -> None:
    if not any(spec.durable and spec.name == failed.behavior for spec in host_of(ctx).behaviors.rpc):
        raise Refused(
            f"agent {ctx.me!r} lacks the durable method {failed.behavior!r}, which began turn {failed.id!r}. Deploy a "
            "release with that method, or dismiss the turn."
        )


def _check_safe(failed: FailedTurn, age_s: float, *, from_turn: bool) -> None:
    if from_turn:
        raise Refused(
            f"turn {failed.id!r} was requested by another turn, which may have compensated for the error. If the "
            "calling turn has failed too, retry that turn instead. Otherwise, dismiss this turn, or pass --force."
        )
    if failed.may_have_compensated:
        raise Refused(
            f"the handler of turn {failed.id!r} may have undone its steps after the error, and a retry would not "
            "repeat them. Check the steps with `agentbus turn show`. Then dismiss the turn, or pass --force."
        )
    if failed.had_effect and age_s > RECEIPTS_S:
        raise Refused(
            f"turn {failed.id!r} began over a day ago, so its receivers may have forgotten its ids. Pass --force if "
            "its unfinished steps may take effect again."
        )


def _cause_of(data: FailedTurnData) -> Cause:
    [(cause, _)] = read_causes([data.cause], 1, requests=False, id_required=False)
    return cause


def _verified_cause(ctx: Context, data: FailedTurnData, renewal: bytes) -> Cause:
    """Return the cause of the retry. Without its user, a turn would have other ids, and its requests would repeat."""
    cause = _cause_of(data)
    cause = cause._replace(user=renewal or cause.user)
    bus = bus_of(ctx)
    if CallerScope.of(cause, bus.users.user(cause.user, cause.first, bus.clock_us())).owner != data.owner:
        raise Refused(
            f"the user of turn {data.asked.id!r} cannot be verified, because the gateway's statement was revoked. "
            "Finish its work by hand, and dismiss it."
        )
    return cause


def _new_turn(ctx: Context, data: FailedTurnData, request: RetryTurn) -> TurnAsked:
    asked = TurnAsked()
    asked.CopyFrom(data.asked)
    asked.format = RETRY_FORMAT
    asked.id = f"{ctx.me}:retry:{sha256(data.event.encode()).hexdigest()[:20]}"
    asked.reader_inbox = bus_of(ctx).inbox
    asked.ClearField("caller_inbox")
    asked.ClearField("held_limits")
    asked.ClearField("request_blob")
    asked.receipt.turn = asked.id
    asked.receipt.has_event = asked.receipt.is_submitted
    asked.receipt.reopens = data.asked.id
    asked.receipt.first_event = data.asked.receipt.first_event or data.event
    resolution = decode_resolution(request.resolution)
    asked.receipt.used_decision = data.asked.receipt.decision or data.asked.receipt.used_decision
    asked.receipt.decision = str(Decision(resolution, request.force, asked.id)) if resolution or request.force else ""
    return asked


async def _receipt_revision(bucket: Bucket, receipt: TurnReceipt) -> int:
    """Return the revision that the new receipt replaces. Raises `Refused` if the caller has started another turn."""
    revision, stored = await read_confirmed(bucket, receipt.place)
    earlier = TurnReceipt.FromString(stored or b"")
    receipt.is_submitted |= earlier.is_submitted  # A submitted request may have joined the failed turn.
    latest = earlier.turn
    if latest not in ("", receipt.reopens, receipt.turn):
        raise Refused(
            f"the caller of turn {receipt.reopens!r} has repeated its request as turn {latest!r}. Check that turn, and "
            "dismiss the failed turn."
        )
    return revision
