"""Recovers pending approvals with their answers after a restart.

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

from ...agents._handler_context import Context, host_of
from ...approvals import Question
from ...errors import AgentBusError
from ._call_store import ApprovalStore, KnownCall
from ._codec import AnswerRequest, KeptCall, WaitingReply, WaitingRequest, call_of, encode_kept
from ._machine import PendingApprovals
from ._model import Answered, Asked, Call, Decided
from ._pending_call_conversion import facts, is_about

ANSWER_S = 2.0
"""Seconds within which the `Approvals` agent of a live node must respond."""
NONE = "-"
"""An id that matches no call."""
Read = Callable[[AnswerRequest, Context], Answered]
"""Verifies an answer. Raises `Unauthorized`."""
AT_ONCE = 64
"""The number of calls that are taken over, woken or deleted concurrently."""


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
        if host_of(self._ctx).state == "stopping":
            # A stopping desk does not respond, so two stopping desks would endlessly take over each other's calls.
            return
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
            # The answer's time was checked on arrival, and a later change of the clock must not void the answer.
            answered = replace(answered, now_us=answered.answer.at_us)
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
