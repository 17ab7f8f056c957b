"""Persist pending approvals, and recover them with their answers after a restart.

An answer that arrives while no requester is waiting is stored, and counts for one call. The node that uses it first
removes it by compare-and-set. The answer is verified again, because the storage is not trusted.

A restarted process may have a different node name. An `Approvals` agent therefore also takes over the calls of any node
whose agent no longer responds. If several agents try this, compare-and-set picks one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from typing import NamedTuple

from ..._support._storage_defaults import default
from ...agents._handler_context import Context
from ...approvals import Question
from ...errors import AgentBusError, Conflict, error_text
from ...messaging._sites._site_placement import site_of
from ...storage import Bucket, Entry
from ...storage._key_follower import BucketKeyFollower
from ...storage._store_access import get_confirmed
from ...storage.turns._end_notices import END_NOTICES, end_notice_key
from ...storage.turns._journal_writer import KEEP_S
from ...transports._domains import storage_timeout_s
from ...users import UserClaim
from ._codec import AnswerRequest, KeptCall, WaitingReply, WaitingRequest, call_of, decode_kept, encode_kept
from ._machine import PendingApprovals
from ._model import Answered, Asked, Call, Decided
from ._pending_call_conversion import facts, is_about

BUCKET = "checkpoints"
BUCKET_BYTES = default(256 << 20)
PLACE = "calls"
"""The token between the agent's name and the call's digest in a key."""
ANSWER_S = 2.0
"""Seconds within which the `Approvals` agent of a live node must respond."""
NONE = "-"
"""An id that matches no call."""
Read = Callable[[AnswerRequest, Context], Answered]
"""Verifies an answer. Raises `Unauthorized`."""
AT_ONCE = 64
"""The number of calls that are taken over, woken or deleted concurrently."""


class KnownCall(NamedTuple):
    """A stored call as the watch has reported it.

    Attributes:
        notice: The storage key of the end notice of its durable turn, if any.
        used_by: The idempotency key of the call if it has ever used an approval, or else an empty string.
    """

    value: bytes
    revision: int
    id: str
    node: str
    asked_us: int
    until_us: int
    decided: bool
    notice: str
    used_by: str

    def is_open(self, clock_s: float) -> bool:
        """Return whether people may still have to answer the call."""
        return not self.decided and self.until_us > clock_s * 1e6


class ApprovalStore:
    """Stores pending calls and their answers, so that they survive a restart.

    The calls are in the realm's checkpoint bucket, under the name that all `Approvals` agents share, so that an agent
    on another node also finds them. Stored data is not trusted, and each answer keeps its signature.

    Args:
        ctx: The context of the `Approvals` agent.
        keep_s: Seconds after which a stored call expires.

    Attributes:
        places: The storage keys of the currently pending calls, by call id.
        known: The stored calls of all nodes, by storage key. It can lag behind the storage.
        calls, end_notices: Watch the stored calls, and the ends of their turns.
        lock: Held while a stored call is submitted or decided.
    """

    def __init__(self, ctx: Context, keep_s: float) -> None:
        self.places: dict[str, str] = {}
        self.known: dict[str, KnownCall] = {}
        self.calls = BucketKeyFollower(ctx.transport, ctx.realm, BUCKET, f"{ctx.me}.{PLACE}.>")
        self.end_notices = BucketKeyFollower(ctx.transport, ctx.realm, BUCKET, END_NOTICES)
        self.lock = asyncio.Lock()
        self._ctx = ctx
        self._keep_s = int(keep_s)
        self._taken: set[str] = set()
        self._bucket: Bucket | None = None

    def note(self, entry: Entry) -> KnownCall | None:
        """Update `known`, and return the entry that this replaces."""
        before = self.known.pop(entry.key, None)
        if not entry.deleted and (kept := decode_kept(entry.value)) is not None:
            notice = end_notice_key(kept.turn.agent, kept.turn.event) if kept.turn.key else ""
            self.known[entry.key] = KnownCall(
                entry.value,
                entry.revision,
                kept.call.id,
                kept.node,
                kept.asked_us,
                kept.until_us,
                kept.decided,
                notice,
                kept.turn.key if kept.used_answers or kept.call.may_have_run else "",
            )
        return before

    def outdated(self) -> list[str]:
        """Return the keys in `known` that are of no further use. The watch does not report expiries."""
        now_us = self._ctx.clock() * 1e6
        known = self.known.items()
        return [key for key, call in known if now_us > (call.asked_us + KEEP_S * 1e6 if call.notice else call.until_us)]

    def prefix(self, call: str, user: UserClaim) -> str:
        """Return the start of the storage keys of all calls that look alike. A number follows it."""
        if user.verified:  # Other calls keep the keys under which earlier releases stored them.
            call = ascii((call, user.issuer, user.subject))
        return f"{self._ctx.me}.{PLACE}.{sha256(call.encode('utf-8', 'replace')).hexdigest()[:40]}"

    def reserve(self, call: str, user: UserClaim) -> str:
        """Reserve a storage key for a call until `release`. Equal calls that are pending together get different
        keys."""
        prefix = self.prefix(call, user)
        number = 0
        while (place := f"{prefix}.{number}") in self._taken or (place in self.known and self.known[place].notice):
            number += 1
        self._taken.add(place)
        return place

    def release(self, place: str) -> None:
        """Release the key of a call whose requester has stopped waiting."""
        self._taken.discard(place)

    async def find(self, place: str) -> tuple[KeptCall, int] | None:
        """Return the call that is stored under a key, with its revision."""
        try:
            entry = await get_confirmed(await self.opened(), place)
        except AgentBusError as error:
            self._warn(error)
            return None
        kept = decode_kept(entry.value) if entry is not None else None
        return (kept, entry.revision) if entry is not None and kept is not None else None

    async def has(self, place: str) -> bool:
        """Return whether a call is stored under a key. Raises the same errors as `keep`."""
        return await get_confirmed(await self.opened(), place) is not None

    async def take(self, place: str, revision: int) -> bool:
        """Remove a call, and return whether it was still stored. Only one of several competing callers gets True."""
        try:
            await (await self.opened()).delete(place, revision=revision)
        except Conflict:
            return False
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def keep(self, place: str, kept: KeptCall) -> None:
        """Store a call. Raises `StorageFailed`, `StorageFull` or `Unauthorized`."""
        await (await self.opened()).put(place, kept.SerializeToString(), ttl_s=self._ttl_s(kept))

    async def try_to_keep(self, place: str, kept: KeptCall) -> bool:
        """Store a call, and return whether that succeeded. A call that is not stored is lost when the agent stops."""
        try:
            await self.keep(place, kept)
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def remove(self, place: str) -> None:
        """Delete a call. Raises the same errors as `keep`."""
        await (await self.opened()).delete(place)

    async def claim(self, place: str, kept: KeptCall, revision: int) -> bool:
        """Take over a call that another node has stored, and return whether this node was first. Raises as `keep`."""
        try:
            await (await self.opened()).update(place, kept.SerializeToString(), revision, ttl_s=self._ttl_s(kept))
        except Conflict:
            return False
        return True

    async def all(self) -> list[tuple[str, KeptCall, int]]:
        """Return the stored calls of all nodes, with their revisions. Raises `StorageFailed` if the bucket is
        missing."""
        transport = self._ctx.transport
        bucket = Bucket(transport, f"{self._ctx.realm}_{BUCKET}", timeout_s=storage_timeout_s(transport), new_id=str)
        entries = await bucket.entries(f"{self._ctx.me}.{PLACE}.>")
        return [
            (entry.key, kept, entry.revision) for entry in entries if (kept := decode_kept(entry.value)) is not None
        ]

    def _ttl_s(self, kept: KeptCall) -> int:
        if kept.turn.key:
            return KEEP_S
        return self._keep_s if kept.answers else max(self._keep_s, int(kept.until_us / 1e6 - self._ctx.clock()))

    async def opened(self) -> Bucket:
        """Return the bucket, which is created on first use."""
        if self._bucket is None:
            ctx = self._ctx
            self._bucket = await Bucket.open(
                ctx.transport,
                BUCKET,
                realm=ctx.realm,
                max_bytes=BUCKET_BYTES,
                site=site_of(ctx.transport),
            )
            self.calls.retry_now()
            self.end_notices.retry_now()
        return self._bucket

    def _warn(self, error: AgentBusError) -> None:
        self._ctx.log.warning(
            "cannot store a pending approval; it will be lost if this node stops",
            error=f"{type(error).__name__}: {error_text(error)}",
        )


class ApprovalRecovery:
    """Keeps the pending calls of one `Approvals` agent and the stored calls in step.

    Args:
        ctx: The agent's context.
        docket: The pending calls.
        proofs: The signed approvals of the pending calls, by call id.
        read: Verifies an answer.
        shelf: The store for calls.
    """

    def __init__(
        self,
        ctx: Context,
        docket: PendingApprovals,
        proofs: dict[str, list[AnswerRequest]],
        read: Read,
        shelf: ApprovalStore,
    ) -> None:
        self.shelf = shelf
        self._ctx = ctx
        self._docket = docket
        self._proofs = proofs
        self._read = read
        self._responding: tuple[float, set[str]] = (float("-inf"), set())

    async def find(self, place: str, question: Question) -> Decided | str | None:
        """Look for an earlier attempt of this call.

        Returns:
            The decision, which is then used up, if people have decided. The call's id if it is still pending. None if
                the call is new.
        """
        found = await self.shelf.find(place)
        if found is None:
            return None
        kept, revision = found
        call = self.call_of(kept)
        if kept.turn.key or not is_about(call, question):
            return None
        decided = self.decision_of(kept, kept.answers)
        if decided is not None:
            return decided if await self.shelf.take(place, revision) else None
        if kept.node != self._ctx.node and kept.node not in await self._desks():
            await self._claim(place, kept, revision)
        return call.about.id if self._restored(place, kept) else None

    def decision_of(self, kept: KeptCall, answers: Sequence[AnswerRequest]) -> Decided | None:
        """Verify stored answers, and return the decision that they amount to."""
        return self._replay(PendingApprovals(), replace(self.call_of(kept), until_s=float("inf")), answers)

    def may_be_orphaned(self, place: str) -> bool:
        """Return whether a call is open, but is neither pending here nor on a node that responded to the last check."""
        known = self.shelf.known.get(place)
        if known is None or not self._is_unlisted(known):
            return False
        return known.node == self._ctx.node or known.node not in self._responding[1]

    async def restore(self) -> None:
        """Resubmit the calls that this node stored before it stopped, and the calls of nodes that are gone."""
        with suppress(AgentBusError):  # The storage is down. The next check tries again.
            await self._restore_from({self._ctx.node})
            if others := {call.node for call in self.shelf.known.values() if self._is_unlisted(call)} - {
                self._ctx.node
            }:
                await self._restore_from(others - await self._desks(fresh=True))

    def make_pending(self, kept: KeptCall) -> Call | None:
        """List a stored call, and return it. Return None if it is decided, or if too many calls are pending."""
        if self._docket.get(kept.call.id) is None:
            self._replay(self._docket, self.call_of(kept), kept.answers)
            if kept.answers and self._docket.get(kept.call.id) is not None:
                self._proofs[kept.call.id] = list(kept.answers)
        return self._docket.get(kept.call.id)

    def unlist(self, call_id: str, *, unless_decided: bool = False) -> None:
        """Undo `make_pending`."""
        self._docket.forget(call_id, unless_decided=unless_decided)
        self._proofs.pop(call_id, None)

    async def keep(self, place: str, id: str) -> None:  # noqa: A002
        """Store a pending call, if the storage is available."""
        call = self._docket.get(id)
        if call is not None:
            self.shelf.places[id] = place
            if not await self.shelf.try_to_keep(place, self.encoded(call, self._proofs.get(id, ()))):
                self.shelf.places.pop(id, None)

    async def decide(self, call: Call, answers: Sequence[AnswerRequest], *, waited: bool) -> None:
        """Remove a decided call, or store its answers if no requester is waiting. Raises `StorageFailed`."""
        place = self.shelf.places.pop(call.about.id, None)
        if place is None:
            return
        if waited:
            await self.shelf.remove(place)
        else:
            await self.shelf.keep(place, self.encoded(call, answers))

    async def discard(self, agent: str, message_ids: Collection[str]) -> None:
        """Delete the stored calls that an agent has made for these requests, if the storage is available."""
        with suppress(AgentBusError):
            async with self.shelf.lock:
                for place, kept, _ in await self.shelf.all():
                    if kept.call.agent == agent and kept.call.message_id in message_ids and not kept.turn.key:
                        await self.shelf.remove(place)

    # -- internal ------------------------------------------------------------------------------------------------------

    def _is_unlisted(self, known: KnownCall) -> bool:
        return self._docket.get(known.id) is None and known.is_open(self._ctx.clock())

    async def _restore_from(self, nodes: set[str]) -> None:
        found = [
            (key, call) for key, call in self.shelf.known.items() if call.node in nodes and self._is_unlisted(call)
        ]
        for start in range(0, len(found), AT_ONCE):
            async with self.shelf.lock:
                if not any(await asyncio.gather(*(self._restore(*each) for each in found[start : start + AT_ONCE]))):
                    return

    async def _restore(self, place: str, known: KnownCall) -> bool:
        """Return False if the storage has failed. The call of a durable turn is listed when the watch reports it."""
        kept = KeptCall.FromString(known.value)
        if kept.answers and self.decision_of(kept, kept.answers) is not None:
            return True
        if kept.node != self._ctx.node:
            try:
                await self._claim(place, kept, known.revision)
            except AgentBusError:
                return False
        elif await self.shelf.find(place) != (kept, known.revision):
            return True  # The watch lags, and the call may have been decided since.
        if not kept.turn.key:
            self._restored(place, kept)
        return True

    async def _desks(self, *, fresh: bool = False) -> set[str]:
        """Return the nodes whose `Approvals` agents respond.

        The check takes `ANSWER_S`, during which answers may wait for the lock. Calls that arrive together share it.
        """
        if fresh or self._ctx.now() > self._responding[0] + ANSWER_S:
            replies = await self._ctx.gather(WaitingRequest(id=NONE), WaitingReply, timeout_s=ANSWER_S)
            self._responding = self._ctx.now(), {reply.message.node for reply in replies}
        return self._responding[1]

    async def _claim(self, place: str, kept: KeptCall, revision: int) -> None:
        """Take over the call of a node that is gone, unless another node was first."""
        ours = KeptCall()
        ours.CopyFrom(kept)
        ours.node = self._ctx.node
        if await self.shelf.claim(place, ours, revision):
            self._ctx.log.info(
                "took over a pending approval from another node", **facts(self.call_of(ours)), before=kept.node
            )
            kept.node = ours.node

    def _restored(self, place: str, kept: KeptCall) -> bool:
        """Make a stored call pending here if possible, and return whether it is pending."""
        call = self.call_of(kept)
        id = call.about.id  # noqa: A001
        if self._docket.get(id) is not None:
            return True
        if kept.node != self._ctx.node or call.until_s <= self._ctx.now():
            return False
        if self.make_pending(kept) is None:
            return False
        self.shelf.places[id] = place
        return True

    def _replay(self, docket: PendingApprovals, call: Call, answers: Sequence[AnswerRequest]) -> Decided | None:
        """Submit a call to a state machine, followed by the answers that are still valid."""
        now = self._ctx.now()
        effects = docket.handle(Asked(call), now)
        for request in answers if not effects else ():
            try:
                answered = _moved(self._read(request, self._ctx), call.about.node)
            except AgentBusError:  # This person is no longer allowed to approve the call.
                continue
            # The stored user could have been replaced, so a verified user needs an answer that names that user.
            if answered.answer.about.user is not None or not (call.about.user and call.about.user.verified):
                effects += docket.handle(answered, now)
        return next((effect for effect in effects if isinstance(effect, Decided)), None)

    def call_of(self, kept: KeptCall) -> Call:
        """Decode a stored call."""
        return call_of(kept, self._ctx.realm, self._ctx.now(), int(self._ctx.clock() * 1e6))

    def encoded(self, call: Call, answers: Sequence[AnswerRequest]) -> KeptCall:
        """Encode a call for the storage."""
        return encode_kept(call, answers, self._ctx.now(), int(self._ctx.clock() * 1e6))


def _moved(answered: Answered, node: str) -> Answered:
    """Readdress an answer to the node that has the call now. It was signed for the node that had the call before."""
    return replace(answered, answer=replace(answered.answer, about=replace(answered.answer.about, node=node)))
