"""An approval desk within one agent, for approvers that only this agent accepts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from ...agents._handler_context import Context, host_of
from ...approvals import Question
from ...errors import AgentBusError, Busy, Refused, StorageFailed, Unauthorized, error_text
from .._frame_signing_guard import distrust_of
from ._codec import AnswerReply, AnswerRequest, WaitingReply, encode_decided
from ._machine import PendingApprovals
from ._model import Answered, Asked, Decided, Gone, Refusal
from ._pending_call_conversion import call_for, error_of, facts, waiting
from ._signatures import Approvers, verified_answer


@dataclass(frozen=True, slots=True, kw_only=True)
class ApproverDecision:
    """A person's answer, for the agent's records.

    Attributes:
        refusal: The error message for the requester, or an empty string after an approval.
        proof: The signed answer, for `OwnApprovalDesk.still_counts`.
    """

    outcome: str
    by: str
    reason: str
    refusal: str
    proof: bytes


@dataclass(frozen=True, slots=True)
class _OpenQuestion:
    """Passes an answer to the task that waits for it, and reports back whether that task has recorded the answer."""

    answer: asyncio.Future[tuple[Decided, AnswerRequest]]
    recorded: asyncio.Future[bool]


class OwnApprovalDesk:
    """Holds an agent's questions until one of its approvers answers. The agent forwards the approvers' requests.

    Raises:
        ConfigurationError: A key is invalid.
    """

    def __init__(self, approvers: Sequence[str]) -> None:
        self._approvers = Approvers(approvers)
        self._pending = PendingApprovals()
        self._questions: dict[str, _OpenQuestion] = {}

    def waiting(self, call: str, ctx: Context) -> WaitingReply:
        """List the waiting approvals, or return the approval with this id."""
        return waiting(self._pending, call, ctx)

    async def take_answer(self, request: AnswerRequest, ctx: Context) -> AnswerReply:
        """Verify an approver's answer, and reply when the waiting request has recorded it."""
        try:
            about = verified_answer(request.signed, request.key).about
            if (about.node, about.agent) != (ctx.node, ctx.me):
                return AnswerReply(node=ctx.node)
            for effect in self._pending.handle(self._verified(request, ctx), ctx.now()):
                if isinstance(effect, Refusal):
                    raise Refused(effect.text)
                if isinstance(effect, Decided) and not (opened := self._questions[about.id]).answer.done():
                    opened.answer.set_result((effect, request))
                    if not await asyncio.shield(opened.recorded):
                        raise StorageFailed(f"{ctx.me} could not record your answer. Check its log, and answer again")
        except AgentBusError as error:
            return AnswerReply(node=ctx.node, here=True, error=type(error).__name__, text=error_text(error))
        return AnswerReply(node=ctx.node, here=True)

    def still_counts(self, proof: bytes, ctx: Context) -> bool:
        """Return whether the person who gave an earlier answer is still an approver, and has not been revoked."""
        try:
            self._verified(AnswerRequest.FromString(proof), ctx)
        except Unauthorized:
            return False
        return True

    async def approve(
        self, call_id: str, question: Question, ctx: Context, record: Callable[[ApproverDecision], Awaitable[object]]
    ) -> None:
        """Wait for an approver, and raise an error unless the answer is yes.

        Args:
            call_id: The random id under which approvers see the question. Reuse it only for the same question.
            record: Stores the decision before it takes effect.
        """
        self._submit(call_id, question, ctx)
        opened = self._questions[call_id] = _OpenQuestion(asyncio.Future(), asyncio.Future())
        is_recorded = False
        try:
            decided, proof = await opened.answer
            error = error_of(decided)
            decision = ApproverDecision(
                outcome=decided.outcome.value,
                by=decided.by,
                reason=decided.reason,
                refusal=error_text(error) if error else "",
                proof=proof.SerializeToString(),
            )
            await record(decision)
            is_recorded = True
        finally:
            opened.recorded.set_result(is_recorded)
            del self._questions[call_id]
            self._pending.handle(Gone(call_id), ctx.now())
        with suppress(AgentBusError):  # This event is for audit logs. The agent has the record that counts.
            await ctx.publish(encode_decided(decided, int(ctx.clock() * 1e6), proof), topic=question.approval)
        if error:
            raise error

    def _submit(self, call_id: str, question: Question, ctx: Context) -> None:
        assert question.wait_s is not None
        call = call_for(question, ctx, ctx.now() + question.wait_s)
        call = replace(call, about=replace(call.about, id=call_id))
        self._pending.forget(call_id)  # An earlier answer may not have been recorded, or may no longer count.
        for effect in self._pending.handle(Asked(call), ctx.now()):
            raise (error_of(effect) if isinstance(effect, Decided) else None) or Busy("too many approvals are waiting")
        ctx.log.info("approval needed", **facts(call))

    def _verified(self, request: AnswerRequest, ctx: Context) -> Answered:
        answered = self._approvers.answered(request, ctx.realm, ctx.clock())
        self._approvers.check_trusted(request, distrust_of(host_of(ctx).port.bus.guard))
        return answered
