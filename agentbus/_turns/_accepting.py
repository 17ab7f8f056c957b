"""Turns a submitted request into a turn, when the method's consumer delivers it.

The submitted event is also the event of the turn, so it stays in the log until the turn ends. The host creates the
journal and then the receipt, as for any request with an id. If the receipt names another turn, the request joins that
turn instead. `JournalSweeper` removes a journal that has not got the receipt.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import sha256

from ..agents._behavior_specs import RpcSpec, is_cron_request
from ..agents._handler_context import Context, bus_of, host_of
from ..errors import Conflict, StorageFailed, StorageFull, Unauthorized
from ..messaging._encoding._serialization import full_name
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, read_confirmed
from ..storage.turns._model import missing, not_from_schedule
from ._addresses import TurnAddress, plain_receipt_key
from ._admission import admit_start, is_from_turn
from ._caller_checks import admission_of, encode_admission
from ._codec import FORMAT, CancelTurn, TurnAdmission, TurnAsked, TurnReceipt
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._lost_journals import renew_unclaimed
from ._submitted_events import SubmittedEvents
from ._submitting import other_request
from ._turn_receipts import begin_with_receipt, chosen_receipt_key
from ._turn_runner import FRESH_S, has_started


async def accept(ctx: Context, asked: TurnAsked, spec: RpcSpec) -> bool:
    """Complete a submitted event, as if the agent had stored it. Return False if it has no turn of its own.

    Raises:
        Refused: Its id belongs to another request, or only a schedule starts the method.
        Unauthorized: It was not sent for the caller whose subject it has.
    """
    bus = bus_of(ctx)
    address = TurnAddress(ctx.me, spec.name, asked.submission.id, ctx._caller_scope().owner)  # pyright: ignore[reportPrivateUsage]
    if ctx.topic != address.topic or not ctx.sender:
        raise Unauthorized(
            f"the request of {address} has the subject of another caller or id. If a gateway has submitted it, check "
            "that the gateway's identity is still valid."
        )
    if is_cron_request(full_name(spec.type)) and ctx.sender != ctx.me:
        raise not_from_schedule(ctx.me, spec.name)
    bucket = await bus.shared(JournalStore).bucket()
    receipt = await _new_receipt(ctx, bucket, address, asked, spec)
    completed = TurnAsked(
        format=FORMAT,
        id=ctx.message_id,
        request=asked.request,
        declaration=asked.declaration,
        submission=asked.submission,
        sender=ctx.sender,
        sender_key=ctx.sender_key,
        sender_epoch=ctx.sender_epoch,
        receipt=receipt,
        from_turn=is_from_turn(ctx),
    )
    asked.CopyFrom(completed)  # The submitter must not choose any other field.

    if has_started(ctx, spec.name):
        return True
    delivery = ctx.delivery
    assert delivery is not None
    if delivery.attempt == 1 and ctx.clock() - delivery.stored_s <= FRESH_S:
        with suppress(Conflict):
            await _create(ctx, bucket, asked, spec, 0)
            return True
    while True:
        with suppress(Conflict):
            return await _create_or_join(ctx, bucket, address, asked, spec)


async def _new_receipt(
    ctx: Context, bucket: Bucket, address: TurnAddress, asked: TurnAsked, spec: RpcSpec
) -> TurnReceipt:
    names = ctx.me, address.request_id, address.owner, full_name(spec.type)
    content = sha256(asked.request).digest()
    return TurnReceipt(
        place=await chosen_receipt_key(bus_of(ctx), bucket, *names),
        turn=ctx.message_id,
        content=content,
        key=f"{plain_receipt_key(*names)} {content.hex()}",
        began_in_format_8=True,
        sender=ctx.sender,
        sender_key=ctx.sender_key,
        sender_epoch=ctx.sender_epoch,
        request_id=address.request_id,
        id=address.id,
        behavior=address.method,
        owner=address.owner,
        is_submitted=True,
        has_event=True,
    )


async def _create_or_join(ctx: Context, bucket: Bucket, address: TurnAddress, asked: TurnAsked, spec: RpcSpec) -> bool:
    """Raises `Conflict` if the receipt or the journal has changed meanwhile."""
    key = key_of(ctx.me, asked.id)
    (revision, stored), first = await asyncio.gather(
        read_confirmed(bucket, asked.receipt.place), get_confirmed(bucket, f"{key}.0")
    )
    earlier = TurnReceipt.FromString(stored or b"")
    if earlier.turn == asked.id and first is not None:
        return True
    if earlier.turn and await get_confirmed(bucket, f"{key_of(ctx.me, earlier.turn)}.0") is not None:
        if await get_confirmed(bucket, f"{key}.1") is not None:  # This turn has ended, and may have been reopened.
            return True
        if not await _has_expired(ctx):
            if earlier.content != asked.receipt.content:
                raise other_request(address)
            await _join(ctx, bucket, asked, earlier, revision)
        return False
    if await _has_expired(ctx):  # A journal may be left from a race that this request has lost.
        return False
    if first is not None:  # Without a receipt, the sweeper could remove it now.
        await renew_unclaimed(bus_of(ctx), bucket, key)
    await _create(ctx, bucket, asked, spec, revision)
    return True


async def _has_expired(ctx: Context) -> bool:
    assert ctx.delivery is not None
    return await bus_of(ctx).shared(SubmittedEvents).has_expired(ctx.topic, ctx.delivery.sequence)


async def _join(ctx: Context, bucket: Bucket, asked: TurnAsked, earlier: TurnReceipt, revision: int) -> None:
    """Join an earlier turn. If a request has begun that turn, its host may have died before it stored the event."""
    joined = TurnReceipt()
    joined.CopyFrom(earlier)
    joined.is_submitted = True
    joined.id = asked.receipt.id
    joined.behavior = asked.receipt.behavior
    joined.owner = asked.receipt.owner
    joined.request_id = asked.receipt.request_id
    # The write also keeps `JournalSweeper` from removing the receipt without an expiry after this event.
    await bucket.update(earlier.place, joined.SerializeToString(), revision)
    host_of(ctx).port.count_repetition()
    if earlier.has_event or await get_confirmed(bucket, f"{key_of(ctx.me, earlier.turn)}.1") is not None:
        return
    # The first event that claims a journal runs its turn. A request's event has the same content as this copy.
    starter = TurnAsked(format=FORMAT, id=earlier.turn, request=asked.request, declaration=asked.declaration)
    starter.receipt.CopyFrom(joined)
    starter.submission.CopyFrom(asked.submission)
    starter.sender = joined.sender
    starter.sender_key = joined.sender_key
    starter.sender_epoch = joined.sender_epoch
    await ctx.publish(starter, topic=f"{ctx.me}.{joined.behavior}", durable=True)


async def _create(ctx: Context, bucket: Bucket, asked: TurnAsked, spec: RpcSpec, revision: int) -> None:
    """Begin the journal, and store the receipt. Raises `Conflict` unless the receipt still has this revision."""
    receipt = asked.receipt
    journal = await bus_of(ctx).shared(JournalStore).journal(ctx.me, asked.id, admission_of(ctx, spec.name, asked))
    await admit_start(ctx, asked, journal)
    try:
        if revision or not await begin_with_receipt(bucket, journal, receipt.owner, receipt):
            await journal.begin(receipt.owner, receipt.place)
            await bucket.update(receipt.place, receipt.SerializeToString(), revision)
    except StorageFull as error:  # Unlike this error, `StorageFailed` lets the event wait.
        raise StorageFailed(f"turn {asked.id} waits until there is room: {error}") from error


async def begin_early(ctx: Context, cancel: CancelTurn) -> None:
    """Create the journal of a request that still waits in the log, so that it can be cancelled."""
    bus = bus_of(ctx)
    address = TurnAddress(ctx.me, cancel.submitted.method, cancel.submitted.id, cancel.submitted.owner)
    event, _ = await bus.shared(SubmittedEvents).read(host_of(ctx).port, address.topic, address.owner)
    if event is None or event.turn != cancel.id:
        raise missing(address.id)
    asked = event.asked or TurnAsked()
    admission = encode_admission(ctx, address.method, event.frame.source, asked.request, asked.declaration)
    if admission and event.asked is None:
        admission = TurnAdmission(behavior=address.method, sender=event.frame.source).SerializeToString()
    await (await bus.shared(JournalStore).journal(ctx.me, event.turn, admission)).begin(address.owner)
