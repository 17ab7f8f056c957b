"""The agent `Approvals`: one on each node that has calls to approve."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from contextlib import nullcontext
from itertools import repeat
from typing import ClassVar

from ...agents._agent import Agent
from ...agents._context import Context
from ...agents._decorators import every, on_start, on_stop, rpc
from ...agents._supervision import Supervision
from ...approvals import Question, Settle
from ...errors import AgentBusError, Busy, Refused, said
from .._enrolment_signatures import Issuers
from ._codec import AnswerReply, AnswerRequest, ApprovalDecided, WaitingReply, WaitingRequest, encode_decided
from ._machine import ApprovalsConfig, PendingApprovals
from ._model import Agreed, Answered, Asked, AskedAgain, Decided, Gone, Outcome, Refusal, Tick
from ._recovery import ApprovalRecovery, ApprovalStore
from ._requests import LIST_BYTES, SHOWN_BYTES, call_for, enrolled, error_of, facts, waiting  # noqa: F401 # pyright: ignore[reportUnusedImport]
from ._signatures import ROLE, Approvers, verified_answer

TICK_S = 0.1
"""How late it may be noticed that a call has waited too long."""
RESTORE_S = 30.0
"""Seconds between two looks for the questions of nodes that are gone."""
REVOKED = "its requester was revoked, or its enrolment has expired"


class Approvals(Agent):
    """Asks people for their approval, and verifies their signed answers.

    A node whose agents have an ``@rpc(..., approval="payments")`` needs one. Each call waits here until a person who
    may approve has said yes or no (``agentbus approve``), its requester stops waiting, or `ApprovalsConfig.wait_s` is
    over. What was decided is published as `ApprovalDecided`, to the topic of the approval's name, before an approved
    call runs. When the node, or this agent, stops, calls that wait are answered with `Busy`. Those of models' tools are
    kept in the realm's storage, too: if they are made again, they find the answer that people have given meanwhile.

    Args:
        approvers: public NKEYs (``U...``) of people who may approve anything here.
        issuers: the realm's issuers, to believe enrolments of people: of the role `role`, with the approval among their
            names. `Identity.issuers` gives the present ones, also when a role has got another signing key.
        role: of people who approve.
        config: the settings.
        durable: `ApprovalDecided` is a durable event, and an approved call runs only when that is stored.

    Raises:
        ConfigurationError: nobody could approve anything, or a key is none.
    """

    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        approvers: Collection[str] = (),
        *,
        issuers: Issuers | Callable[[], Issuers] | None = None,
        role: str = ROLE,
        config: ApprovalsConfig | None = None,
        durable: bool = False,
    ) -> None:
        self.config = config or ApprovalsConfig()
        self._approvers = Approvers(approvers, issuers, role)
        self._durable = durable
        self._docket = PendingApprovals(self.config)
        self._settles: dict[str, Settle] = {}
        self._untold: deque[ApprovalDecided] = deque(maxlen=self.config.remembered)
        self._ctx: Context | None = None
        self._nodes: dict[str, str] = {}  # of calls that wait: the requester's
        self._proofs: dict[str, list[AnswerRequest]] = {}  # of calls that wait: the answers of those who agreed
        self._keeper: ApprovalRecovery | None = None
        self._restoring: asyncio.Task[None] | None = None

    # -- what the node calls ---------------------------------------------------------------------------------------

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        """Puts a call before people; see `agentbus.approvals.ApprovalDesk`. Raises `Busy`."""
        id = self._ask(question, settle)  # noqa: A001
        return lambda: self._withdraw(id)

    async def keep_asking(self, question: Question, call: str, asked: Callable[[], object]) -> None:
        """Waits for a person, or finds the answer that was given meanwhile; see `agentbus.approvals.KeepingDesk`."""
        ctx, keeper = self._opened(question)
        place, id = keeper.shelf.reserve(call), ""  # noqa: A001
        answered: asyncio.Future[AgentBusError | None] = asyncio.get_running_loop().create_future()

        def settle(error: AgentBusError | None) -> None:
            if not answered.done():
                answered.set_result(error)

        try:
            async with keeper.shelf.lock:
                found = await keeper.find(place, question)
                if isinstance(found, Decided):
                    ctx.log.info("an earlier answer counts", **facts(found.call), outcome=found.outcome.value)
                    settle(error_of(found))
                else:
                    id = self._ask(question, settle, found or "")  # noqa: A001
                    asked()
                    await keeper.keep(place, id)
            error = await answered
        finally:
            keeper.shelf.release(place)
            if id in keeper.shelf.places:  # people may answer until its time is over, and the next one finds that
                self._settles.pop(id, None)
            else:
                self._withdraw(id)
        if error is not None:
            raise error

    def _opened(self, question: Question) -> tuple[Context, ApprovalRecovery]:
        if self._ctx is None or self._keeper is None:
            raise Busy(f"{question.agent}.{question.behavior}: the desk for approval {question.approval!r} is closed")
        return self._ctx, self._keeper

    def _ask(self, question: Question, settle: Settle, known: str = "") -> str:
        """Asks people, who may `know` the call by its number already. Returns the number."""
        ctx, _ = self._opened(question)
        now = ctx.now()
        wait_s = self.config.wait_s if question.wait_s is None else min(question.wait_s, self.config.wait_s)
        call = call_for(question, ctx, now + wait_s)
        id = known or call.about.id  # noqa: A001
        self._settles[id] = settle
        peer = ctx.peers.get(question.sender)
        node = peer.node if peer is not None else question.sender
        if enrolled(ctx, node):
            self._nodes[id] = node
        for effect in self._docket.handle(AskedAgain(id, now + wait_s) if known else Asked(call), now):
            if isinstance(effect, Refusal):
                del self._settles[id]
                raise Busy(f"{question.agent}.{question.behavior}: {effect.text}")
            if isinstance(effect, Decided):
                self._end(effect, ctx)
        if id in self._settles:
            ctx.log.info("approval needed", **{**facts(call), "id": id}, within_s=wait_s)
        return id

    def _withdraw(self, id: str) -> None:  # noqa: A002
        self._settles.pop(id, None)
        ctx = self._ctx
        if ctx is not None:
            for effect in self._docket.handle(Gone(id), ctx.now()):
                if isinstance(effect, Decided):
                    self._end(effect, ctx)

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def open(self, ctx: Context) -> None:
        """From now on calls may come."""
        self._ctx = ctx
        self._keeper = ApprovalRecovery(
            ctx, self._docket, self._proofs, self._read, ApprovalStore(ctx, self.config.keep_s)
        )
        self._restoring = asyncio.create_task(self._restore(self._keeper), name=f"{ctx.me}: restore")

    @on_stop
    async def close(self, ctx: Context) -> None:
        """Answers all waiting requesters, and publishes the last decisions. Calls that are kept go on later."""
        if self._restoring is not None:
            self._restoring.cancel()
        kept = self._keeper.shelf.places if self._keeper is not None else {}
        settles, self._settles = self._settles, {}
        for call in self._docket:
            for effect in self._docket.handle(Gone(call.about.id), ctx.now()) if call.about.id not in kept else ():
                if isinstance(effect, Decided):
                    self._end(effect, ctx)
        self._ctx = None
        for settle in settles.values():
            settle(Busy("the desk where it waited for approval has been closed"))
        if self._keeper is not None:
            async with self._keeper.shelf.lock:  # what is being stored now is stored then
                pass
        await self._tell(ctx)

    @every(TICK_S)
    async def look(self, ctx: Context) -> None:
        """Answers requesters that have waited too long or were revoked, and publishes decisions."""
        for event in (*map(Gone, self._revoked(ctx), repeat(REVOKED)), Tick()):
            for effect in self._docket.handle(event, ctx.now()):
                if isinstance(effect, Decided):
                    self._end(effect, ctx)
        await self._tell(ctx)

    @rpc(WaitingRequest, WaitingReply, unsigned="allow")  # people ask with a command, which speaks plain protobuf
    async def tell_waiting(self, request: WaitingRequest, ctx: Context) -> WaitingReply:
        """The waiting calls, without large payloads; or one call with its payload."""
        return waiting(self._docket, request.id, ctx)

    @rpc(AnswerRequest, AnswerReply, concurrency=8, mailbox=1024, unsigned="allow")  # it has a signature of its own
    async def take_answer(self, request: AnswerRequest, ctx: Context) -> AnswerReply:
        """Takes a person's answer. If it does not count, the reply says why."""
        reply = AnswerReply(node=ctx.node, here=True)
        try:
            answer = verified_answer(request.signed, request.key)
            if answer.about.node != ctx.node:
                return AnswerReply(node=ctx.node)
            event = self._read(request, ctx)
            shelf = self._keeper.shelf if self._keeper is not None else None
            async with shelf.lock if shelf is not None and answer.about.id in shelf.places else nullcontext():
                for effect in self._docket.handle(event, ctx.now()):
                    if isinstance(effect, Refusal):
                        raise Refused(effect.text)
                    if isinstance(effect, Agreed):
                        await self._agreed(effect, request, ctx)
                    else:
                        await self._decided(effect, request, ctx)
        except AgentBusError as error:
            ctx.log.warning("an answer does not count", error=f"{type(error).__name__}: {said(error)}")
            reply.error, reply.text = type(error).__name__, said(error)
        return reply

    # -- inside ----------------------------------------------------------------------------------------------------

    @staticmethod
    async def _restore(keeper: ApprovalRecovery) -> None:
        while True:
            await keeper.restore()
            await asyncio.sleep(RESTORE_S)

    def _read(self, request: AnswerRequest, ctx: Context) -> Answered:
        return self._approvers.answered(request, ctx.realm, ctx.clock())

    def _revoked(self, ctx: Context) -> list[str]:
        """Calls whose requester's node was enrolled when it asked, and is not any more."""
        waiting = {call.about.id for call in self._docket}
        self._nodes = {id: node for id, node in self._nodes.items() if id in waiting}  # noqa: A001
        return [id for id, node in self._nodes.items() if not enrolled(ctx, node)]  # noqa: A001

    async def _agreed(self, agreed: Agreed, proof: AnswerRequest, ctx: Context) -> None:
        """The first of two people has said yes."""
        id = agreed.call.about.id  # noqa: A001
        ctx.log.info("approval needs another person", **facts(agreed.call), by=agreed.by)
        self._proofs.setdefault(id, []).append(proof)
        if self._keeper is not None and id in self._keeper.shelf.places:
            await self._keeper.keep(self._keeper.shelf.places[id], id)

    async def _decided(self, decided: Decided, proof: AnswerRequest, ctx: Context) -> None:
        """A person has decided: the record first, then the call."""
        id = decided.call.about.id  # noqa: A001
        earlier = self._proofs.pop(id, [])
        ctx.log.info("approval decided", **facts(decided.call), outcome=decided.outcome.value, by=decided.by)
        event = encode_decided(decided, int(ctx.clock() * 1e6), proof, earlier)
        try:
            await ctx.publish(event, topic=event.approval, durable=self._durable)
        except AgentBusError as error:
            if self._durable and decided.outcome is Outcome.APPROVED:
                self._settle(decided, error)
                raise
            self._untold.append(event)
        if self._keeper is not None:
            try:
                await self._keeper.decide(decided.call, [*earlier, proof], waited=id in self._settles)
            except AgentBusError as error:  # else the answers might count twice
                self._settle(decided, error)
                raise
        self._settle(decided, None)

    def _end(self, decided: Decided, ctx: Context) -> None:
        """Nobody has decided."""
        ctx.log.info("approval ended", **facts(decided.call), outcome=decided.outcome.value, reason=decided.reason)
        self._untold.append(encode_decided(decided, int(ctx.clock() * 1e6), None))
        self._proofs.pop(decided.call.about.id, None)
        if self._keeper is not None:
            self._keeper.shelf.places.pop(decided.call.about.id, None)
        self._settle(decided, None)

    def _settle(self, decided: Decided, failure: AgentBusError | None) -> None:
        settle = self._settles.pop(decided.call.about.id, None)
        if settle is not None:
            settle(failure or error_of(decided))

    async def _tell(self, ctx: Context) -> None:
        while self._untold:
            event = self._untold.popleft()
            try:
                await ctx.publish(event, topic=event.approval, durable=self._durable)
            except AgentBusError as error:
                ctx.log.warning("a decision could not be told", id=event.id, error=said(error))
                self._untold.appendleft(event)
                return
