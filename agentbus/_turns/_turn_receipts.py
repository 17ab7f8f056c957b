"""Finds the turn of a request that has an id, and lets a reopened turn inherit its steps.

A receipt maps the id to its latest turn. It changes only by compare-and-set, so concurrent repetitions agree on
one turn. A receipt is never created before its journal, so a receipt without a journal counts as removed.

A turn always has the id of the message that started it. The journal of a message that joins another turn only refers to
that turn, so that `follow` and `cancel` work with the id of any repetition.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from hashlib import sha256

from ..agents._handler_context import Context, bus_of
from ..agents._repetition._decisions import Decision
from ..agents._repetition._running import is_internal
from ..errors import CheckpointInvalid, Conflict, Refused
from ..messaging._bus import Bus
from ..messaging._encoding._idempotency import chosen_request_id
from ..messaging._encoding._serialization import MessageId
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, read_confirmed, stream_of
from ..storage._store_interface import Put
from ..transports._format_version import migration_time_s
from ._addresses import plain_receipt_key, receipt_key
from ._codec import TurnAsked, TurnReceipt, decode, encode_joined
from ._earlier_owners import earlier_chosen_turns
from ._failed_turns import unlist
from ._journal_store import ENDED_S, JournalStore
from ._journal_writer import TurnJournal, key_of
from ._lost_journals import renew_unclaimed
from ._machine import INHERITED, Entry, StepFinished, TurnEnded
from ._reopening import can_reopen, has_stopped, inherited_entries, resolved_entries
from ._replay_state import ReplayState


class IdentifiedRequest:
    """A request that has an id and is sent to a durable `@rpc`. Create it with `of`.

    Attributes:
        earlier_entries: The journal of the earlier turn that `assign` has found, if that turn has ended.
        is_first: Whether `assign` has chosen a new turn.
        key: The root of the turn's keys. With ``id=``, outside systems recognize it even after the receipt has expired.
    """

    def __init__(self, ctx: Context, behavior: str, chosen: str = "") -> None:
        inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
        index = ctx._index  # pyright: ignore[reportPrivateUsage]
        assert inbound is not None
        self.earlier_entries: list[Entry] = []
        self.is_first = False
        self._ctx = ctx
        self._behavior = behavior
        self._chosen = chosen
        self._journals = bus_of(ctx).shared(JournalStore)
        self._cause = inbound.frame.cause(index)
        self._content = sha256(inbound.frame.payloads[index]).digest()
        self._request_id = chosen_request_id(chosen) if chosen else self._cause.request_id
        self._is_required = bool(chosen) or self._cause.id_required
        self._scope = ctx._caller_scope()  # pyright: ignore[reportPrivateUsage]
        self._type = inbound.frame.type
        self._owner = self._scope.owner if chosen or self._cause.user else ""
        # An optional id never causes a refusal, so other content makes another request.
        content = b"" if self._is_required else self._content
        self._place = plain_receipt_key(ctx.me, self._request_id, self._owner, self._type, content)
        # Middleware can change the result of a `durable` function, but needs the keys before it has done that.
        self.key = f"message {ctx.me} {first_message_id(ctx) or secrets.token_hex(16)}"
        if not chosen:
            self.key = f"{self._place} {self._content.hex()}"

    @classmethod
    def of(cls, ctx: Context, behavior: str, chosen: str = "") -> IdentifiedRequest | None:
        """Return the request of a context, or None if it has no id. `chosen` is the result of a `durable` function."""
        inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
        index = ctx._index  # pyright: ignore[reportPrivateUsage]
        if inbound is None or not (chosen or bus_of(ctx).users.received_id(inbound, index)):
            return None
        return cls(ctx, behavior, chosen)

    @property
    def receipt_key(self) -> str:
        """The key of the receipt, once `find_place` has returned."""
        return self._place

    async def find_place(self) -> None:
        """Choose the key of the receipt."""
        if self._is_required:
            names = self._ctx.me, self._request_id, self._owner, self._type
            self._place = await chosen_receipt_key(bus_of(self._ctx), await self._journals.bucket(), *names)

    async def is_known(self) -> bool:
        """Return whether an earlier request with this id has become a turn."""
        return await get_confirmed(await self._journals.bucket(), self._place) is not None

    async def begin_new(self, own: str, owner: str, admission: bytes) -> TurnReceipt | None:
        """Try `begin_with_receipt` for a new turn with the id `own`. If the result is None, use `assign`."""
        if self._may_have_earlier_turn:
            return None
        receipt = self._new_receipt(own)
        journal = await self._journals.journal(self._ctx.me, own, admission)
        self.is_first = await begin_with_receipt(await self._journals.bucket(), journal, owner, receipt)
        return receipt if self.is_first else None

    async def assign(self, own: str, owner: str) -> tuple[TurnReceipt, bool]:
        """Return the receipt of the turn that answers this request, and whether that turn has started.

        Args:
            own: The id for a new turn, whose journal must exist.
            owner: See `CallerScope`.

        Raises:
            Refused: The id is required, and was used for other content.
        """
        bucket = await self._journals.bucket()
        # Most ids are new, and the write proves that without a read.
        if not self._may_have_earlier_turn and await self._store(bucket, receipt := self._new_receipt(own), 0):
            return receipt, False
        if (completed := await self._completed_turn(bucket)) is not None:
            await self._join(bucket, own, owner, completed.turn, has_ended=True)
            return completed, True
        while True:
            revision, stored = await read_confirmed(bucket, self._place)
            receipt = self._new_receipt(own)
            earlier = await self._earlier_chosen(bucket) if stored is None else TurnReceipt.FromString(stored)
            receipt.is_submitted = earlier.is_submitted
            if (journal := await self._journal_of(earlier)) is not None:
                # The network or the caller's node may have repeated this very request.
                is_same = earlier.turn == first_message_id(self._ctx)
                if is_same or earlier.content != self._content or not can_reopen(journal):
                    await self._join(bucket, own, owner, earlier.turn, has_ended=journal.ended is not None)
                    has_started = bool(journal.event) or journal.ended is not None
                    if not has_started and earlier.turn != own:
                        await renew_unclaimed(bus_of(self._ctx), bucket, key_of(self._ctx.me, earlier.turn))
                    return earlier, has_started
                self._reopen(receipt, earlier, journal)
            if await self._store(bucket, receipt, revision):
                return receipt, False

    def _new_receipt(self, own: str) -> TurnReceipt:
        receipt = TurnReceipt(place=self._place, turn=own, content=self._content, began_in_format_8=True)
        receipt.request_id = self._request_id
        receipt.key = self.key
        receipt.id = self._chosen
        receipt.behavior = self._behavior
        receipt.owner = self._owner
        receipt.is_brief = bool(self._chosen) and is_internal(self._type)
        _copy_sender(self._ctx, receipt)
        return receipt

    async def _store(self, bucket: Bucket, receipt: TurnReceipt, revision: int) -> bool:
        """Return False if another request has changed the receipt since this revision."""
        with suppress(Conflict):
            await bucket.update(self._place, receipt.SerializeToString(), revision)
            self.is_first = True
        return self.is_first

    @property
    def _may_have_earlier_turn(self) -> bool:
        """Whether a release up to 0.5.0 may have stored a turn under this id, which then has no receipt."""
        return bool(self._chosen and migration_time_s(bus_of(self._ctx).transport))

    async def _earlier_chosen(self, bucket: Bucket) -> TurnReceipt:
        """Return a receipt for the turn that a release up to 0.5.0 has stored under this id, or an empty receipt."""
        bus = bus_of(self._ctx)
        if self._may_have_earlier_turn:
            for _, turn, owner in await earlier_chosen_turns(bus, bucket, self._ctx.me, self._chosen, self._scope):
                if self._scope.owns(owner):
                    return TurnReceipt(turn=turn)
        return TurnReceipt()

    def _reopen(self, receipt: TurnReceipt, earlier: TurnReceipt, journal: ReplayState) -> None:
        receipt.key = earlier.key
        receipt.id = receipt.id or earlier.id
        if earlier.sender:  # Up to version 0.5.0, a receipt had no sender.
            _copy_sender(earlier, receipt)
        receipt.began_in_format_8 = earlier.began_in_format_8
        receipt.first_event = earlier.first_event or journal.event
        receipt.reopens = earlier.turn if has_all_steps(earlier, journal) else earlier.reopens
        receipt.used_decision = earlier.decision or earlier.used_decision
        if has_stopped(journal.ended) and self._cause.decision != receipt.used_decision:
            receipt.decision = self._cause.decision

    async def _completed_turn(self, bucket: Bucket) -> TurnReceipt | None:
        """Return the receipt of a turn whose reply is final, or None.

        The turn may have completed even if the result is None, because this method's reads may be stale.

        A confirmed read can wait a second for a heartbeat of the servers. A completed turn needs no such read, because
        its journal never changes, and no other turn replaces it while the journal exists.
        """
        if (stored := await bucket.get(self._place)) is None:
            return None
        receipt = TurnReceipt.FromString(stored.value)
        if receipt.content != self._content:
            return None
        entries = await (await self._journals.journal(self._ctx.me, receipt.turn)).entries_if_ended()
        if not any(isinstance(entry, TurnEnded) and entry.failure is None for entry in entries):
            return None
        self.earlier_entries = entries
        return receipt

    async def _join(self, bucket: Bucket, own: str, owner: str, turn: str, *, has_ended: bool) -> None:
        """Make the journal of this request refer to an earlier turn."""
        if turn != own:
            ttl_s = ENDED_S if has_ended else None
            await bucket.put(f"{key_of(self._ctx.me, own)}.0", encode_joined(owner, turn), ttl_s=ttl_s)

    async def _journal_of(self, earlier: TurnReceipt) -> ReplayState | None:
        journal = await self._journals.journal(self._ctx.me, earlier.turn)
        if not earlier.turn or not await journal.exists():
            return None
        if earlier.content != self._content and not self._chosen:  # A `durable` function says what is equal.
            raise Refused(
                f"agent {self._ctx.me!r} has received another request with this id. Use a new id for each request."
            )
        self.earlier_entries = await journal.entries_if_ended()
        if not self.earlier_entries:
            return await journal.read()
        replay = ReplayState()
        for entry in self.earlier_entries:
            replay.read(entry)
        return replay


async def begin_with_receipt(bucket: Bucket, journal: TurnJournal, owner: str, receipt: TurnReceipt) -> bool:
    """Create a journal and its receipt in one atomic write, if that write can join a group of other writes.

    Outside a group, an atomic write is slower than two single writes. The result is False if nothing was stored,
    for that reason or because one of the keys has been used.
    """
    if stream_of(bucket).is_grouping:
        with suppress(Conflict):
            receipt_write = Put(receipt.place, receipt.SerializeToString(), 0)
            await bucket.commit([journal.first_value(owner, receipt.place), receipt_write])
            return True
    return False


async def chosen_receipt_key(
    bus: Bus, bucket: Bucket, agent: str, request_id: bytes, owner: str, request_type: str
) -> str:
    """Like `receipt_key`, but a receipt that an earlier release has stored keeps its key."""
    if migration_time_s(bus.transport):
        earlier = plain_receipt_key(agent, request_id, owner, request_type)
        if await bucket.get(earlier) is not None:
            return earlier
    return receipt_key(agent, request_id, owner, request_type)


def _copy_sender(source: Context | TurnReceipt, receipt: TurnReceipt) -> None:
    receipt.sender = source.sender
    receipt.sender_key = source.sender_key
    receipt.sender_epoch = source.sender_epoch


def first_message_id(ctx: Context) -> str:
    """Return the id by which the caller knows a request, which its node may have sent several times."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    if inbound is None or (asking := inbound.frame.asking) is None or not asking.first_sequence:
        return ctx.message_id
    return str(MessageId(inbound.frame.source, inbound.frame.epoch, asking.first_sequence))


def has_all_steps(receipt: TurnReceipt, journal: ReplayState) -> bool:
    """Return False if a reopened turn has not copied the steps of the failed turn yet."""
    return not receipt.reopens or INHERITED in journal.outcomes


async def inherit_steps(ctx: Context, asked: TurnAsked, journal: TurnJournal, replay: ReplayState) -> None:
    """Copy the steps of the failed turn into the journal of the turn that reopens it, unless that has been done."""
    receipt = asked.receipt
    if has_all_steps(receipt, replay):
        return
    await unlist(await bus_of(ctx).shared(JournalStore).bucket(), ctx.me, receipt.reopens)
    entries = decode(asked.inherited, f"turn {asked.id}") if asked.inherited else await _read_steps(ctx, receipt)
    if (decision := Decision.parse(receipt.decision)) is not None and decision.resolution is not None:
        entries = resolved_entries(entries, decision.resolution)
    for entry in (*entries, StepFinished(INHERITED, b"")):
        if not isinstance(entry, StepFinished) or entry.step not in replay.outcomes:
            journal.add(entry)
            replay.read(entry)
    await journal.stored()


async def _read_steps(ctx: Context, receipt: TurnReceipt) -> list[Entry]:
    failed = await bus_of(ctx).shared(JournalStore).journal(ctx.me, receipt.reopens)
    entries: list[Entry] = []
    with suppress(CheckpointInvalid):  # If it is removed meanwhile, the steps run again under their keys.
        entries = inherited_entries(await failed.read())
    return entries
