"""An approval desk within one agent, for approvers that only this agent accepts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from ...agents._handler_context import Context, host_of
from ...approvals import Question
from ...errors import AgentBusError, Busy, Refused, error_text
from .._frame_signing_guard import distrust_of
from ._codec import AnswerReply, AnswerRequest, WaitingReply, encode_decided
from ._machine import PendingApprovals
from ._model import Asked, Decided, Gone, Refusal
from ._pending_call_conversion import call_for, error_of, facts, waiting
from ._signatures import Approvers, verified_answer


class OwnApprovalDesk:
    """Holds an agent's questions until one of its approvers answers. The agent forwards the approvers' requests.

    Raises:
        ConfigurationError: A key is invalid.
    """

    def __init__(self, approvers: Sequence[str]) -> None:
        self._approvers = Approvers(approvers)
        self._pending = PendingApprovals()
        self._decisions: dict[str, asyncio.Future[tuple[Decided, AnswerRequest]]] = {}

    def waiting(self, call: str, ctx: Context) -> WaitingReply:
        """List the waiting approvals, or return the approval with this id."""
        return waiting(self._pending, call, ctx)

    def take_answer(self, request: AnswerRequest, ctx: Context) -> AnswerReply:
        """Verify an approver's answer, and pass it to the waiting request."""
        try:
            about = verified_answer(request.signed, request.key).about
            if (about.node, about.agent) != (ctx.node, ctx.me):
                return AnswerReply(node=ctx.node)
            answered = self._approvers.answered(request, ctx.realm, ctx.clock())
            self._approvers.check_trusted(request, distrust_of(host_of(ctx).port.bus.guard))
            for effect in self._pending.handle(answered, ctx.now()):
                if isinstance(effect, Refusal):
                    raise Refused(effect.text)
                if isinstance(effect, Decided) and not (decision := self._decisions[about.id]).done():
                    decision.set_result((effect, request))
        except AgentBusError as error:
            return AnswerReply(node=ctx.node, here=True, error=type(error).__name__, text=error_text(error))
        return AnswerReply(node=ctx.node, here=True)

    async def approve(self, question: Question, ctx: Context, record: Callable[..., Awaitable[object]]) -> None:
        """Wait for an approver, and raise an error unless the answer is yes.

        Args:
            record: Stores the decision before it takes effect. It receives ``outcome``, ``by`` and ``reason``.
        """
        assert question.wait_s is not None
        call = call_for(question, ctx, ctx.now() + question.wait_s)
        for effect in self._pending.handle(Asked(call), ctx.now()):
            raise (error_of(effect) if isinstance(effect, Decided) else None) or Busy("too many approvals are waiting")
        decision = self._decisions[call.about.id] = asyncio.get_running_loop().create_future()
        ctx.log.info("approval needed", **facts(call))
        try:
            decided, proof = await decision
        finally:
            del self._decisions[call.about.id]
            self._pending.handle(Gone(call.about.id), ctx.now())
        await record(outcome=decided.outcome.value, by=decided.by, reason=decided.reason)
        with suppress(AgentBusError):  # This event is for audit logs. The agent has the record that counts.
            await ctx.publish(encode_decided(decided, int(ctx.clock() * 1e6), proof), topic=question.approval)
        if error := error_of(decided):
            raise error
