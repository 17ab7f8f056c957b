"""The worker of an `@rpc` whose requests need a person's approval.

A request is held outside the mailbox until the node's approvals agent has decided. It uses none of the behavior's
`concurrency`, so other requests can overtake it. Held and queued requests together are limited to `mailbox`. Only an
approval moves a request into the mailbox, and without an approvals agent the request is refused.

Invariant: every held request is answered, unless its requester has stopped waiting. It is then withdrawn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from google.protobuf.message import Message

from ..._support._failure_classification import FATAL
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import RpcSpec
from ...agents._middleware import Handler
from ...approvals import Question, Settle, asks_for
from ...bidding._job_records import JobRecords
from ...errors import (
    AgentBusError,
    Busy,
    DeadlineExceeded,
    HandlerFailed,
    PayloadTooLarge,
    Refused,
    SchemaMismatch,
    error_text,
)
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import Signs, full_name, sender_of
from ...messaging._ports._port_replies import send_note
from ...messaging._requests._accepted_request_tracking import Accepted, key_of
from ...users import NO_CLAIM, claim_of
from .._behaviors._behavior_worker import answer
from .._behaviors._mailbox import part
from ._request_worker import RequestWorker

MAX_BYTES = 256 * 1024
"""The size limit of a request that needs approval. The person must be shown the whole request."""


class _PendingApproval:
    """A request that is waiting for a person's decision."""

    __slots__ = ("inbound", "user", "withdraw")

    def __init__(self, inbound: Inbound) -> None:
        self.inbound = inbound
        self.user = NO_CLAIM
        self.withdraw: Callable[[], None] | None = None


class ApprovalWorker(RequestWorker):
    """Runs an `@rpc` whose requests need an approval."""

    __slots__ = ("_approving", "_held")

    def __init__(self, host: AgentView, spec: RpcSpec, handler: Handler) -> None:
        super().__init__(host, spec, handler)
        self._approving = host
        self._held: set[_PendingApproval] = set()

    def offer(self, inbound: Inbound) -> None:
        """Asks for approval of each accepted message in a frame. Approved messages enter the mailbox later."""
        admitted = self.let_in(inbound)
        if admitted is None:
            return
        inbound = admitted
        count = len(inbound.frame.payloads)
        for index in range(count):
            self._hold(inbound if count == 1 else part(inbound, range(index, index + 1)))

    @property
    def queued(self) -> int:
        return self.mailbox.size + len(self._held)

    def accepted(self) -> Iterator[Accepted]:
        yield from super().accepted()
        for held in self._held:
            yield held.inbound, 0, None

    def reject_waiting(self, why: str) -> None:
        super().reject_waiting(why)
        for held in list(self._held):
            self._release(held)
            if held.withdraw is not None:
                held.withdraw()
            self.counters.received += 1
            self.reject(held.inbound, range(1), why)

    def _hold(self, inbound: Inbound) -> None:
        if self.host.ended:
            self.take_in(inbound)  # replies that the agent is gone
            return
        desk = self._approving.approvals
        held = _PendingApproval(inbound)
        try:
            message = self.parse(inbound, 0)
            if not self._asks_for(message):
                self.take_in(inbound)
                return
            if (asking := inbound.frame.asking) is not None and asking.returnable:
                inbound.frame.asking = asking._replace(returnable=False)  # Another host would ask for approval again.
            question = self._question(inbound, message)
            if self.queued >= self.spec.mailbox:
                raise Busy(f"{self._name}: {self.spec.mailbox} calls are already waiting")
            if desk is None:
                raise Busy(f"{self._name}: this node has no agent that can ask for approval {question.approval!r}")
            held.user = question.user
            self._held.add(held)
            self._note("approval asked", held, ())
            note = Signs.Note(waits_for=question.approval)
            question = replace(question, on_id=partial(setattr, note, "question_id"))
            held.withdraw = desk.ask_approval(question, self._settler(held))
            if held in self._held:  # the desk has not answered at once
                if inbound.frame.source:
                    self.port.bus.pending.on_left[key_of(self.port, inbound, 0)] = partial(self._abandon, held)
                send_note(self.port, inbound, 0, note)
        except AgentBusError as error:
            self._release(held)
            self._refuse(inbound, error)
        except Exception as error:  # the approvals agent failed, so the request is not approved
            self.host.dropped(
                self.spec.name, 1, f"its approvals agent raised {type(error).__name__}: {error_text(error)}"
            )
            if held in self._held:
                self._release(held)
                self._refuse(inbound, HandlerFailed(error_text(error), error_type=type(error).__name__))

    def _release(self, held: _PendingApproval) -> None:
        self._held.discard(held)
        self.port.bus.pending.on_left.pop(key_of(self.port, held.inbound, 0), None)

    def _abandon(self, held: _PendingApproval) -> None:
        """Withdraws the question of a caller that has cancelled its request, or whose process is gone."""
        self._release(held)
        if held.withdraw is not None:
            held.withdraw()
        self._note("not approved", held, "its caller has left")
        self.counters.received += 1
        self._expired(held.inbound, 0)
        if held.inbound.engagement is not None:
            held.inbound.engagement.end()

    def _asks_for(self, message: Message) -> bool:
        """Whether this request needs approval."""
        assert isinstance(self.spec, RpcSpec)
        return asks_for(self.spec.when, message, self.host.log.bind(behavior=self.spec.name))

    def _question(self, inbound: Inbound, message: Message) -> Question:
        """Builds the question for the approver. Raises `PayloadTooLarge`."""
        frame = inbound.frame
        payload = message.SerializeToString(deterministic=True) if inbound.foreign == "json" else frame.payloads[0]
        if len(payload) > MAX_BYTES:
            text = f"{self._name}: the request has {len(payload)} bytes, but a person can approve at most {MAX_BYTES}"
            raise PayloadTooLarge(text)
        wait_s, limit_ms = None, frame.deadlines_ms[0] if frame.deadlines_ms else 0
        if frame.asking is not None and frame.asking.queue_ms:
            limit_ms = frame.asking.queue_ms  # the handler's timeout has not started yet
        if limit_ms:
            wait_s = inbound.received_s + limit_ms / 1000 - self.host.port.bus.loop.time()
        assert isinstance(self.spec, RpcSpec)
        first = inbound.caused(0).first
        causes = (first, frame.cause(0).message, str(frame.message_id(0)) if frame.source else "")
        return Question(
            approval=self.spec.approval,
            agent=self.host.name,
            behavior=self.spec.name,
            sender=frame.source,
            message_id=str(frame.message_id(0)) if frame.source else "",
            type=full_name(self.spec.type),
            payload=payload,
            wait_s=wait_s,
            origin=sender_of(first),
            user=claim_of(self.port.bus.users.received(inbound, 0), message),
            causes=tuple(dict.fromkeys(filter(None, causes))),
        )

    def _settler(self, held: _PendingApproval) -> Settle:
        def settle(error: AgentBusError | None) -> None:
            if held not in self._held:
                return
            self._release(held)
            self._note("approved" if error is None else "not approved", held, error)
            if error is None:
                send_note(self.port, held.inbound, 0, Signs.Note(waits_for=""))
                self.take_in(held.inbound)
                return
            if isinstance(error, Refused) and held.inbound.engagement is not None:
                setattr(error, FATAL, True)  # Otherwise, the next bidder would ask the person again.
            self._refuse(held.inbound, error)

        return settle

    def _note(self, what: str, held: _PendingApproval, why: object) -> None:
        """Records the decision for ``agentbus why`` and the log. Requests from plain clients have no id and are not
        recorded.
        """
        frame, host, spec = held.inbound.frame, self.host, self.spec
        assert isinstance(spec, RpcSpec)
        if frame.source:
            called = frame.message_id(0)
            key = (called.source, called.epoch, called.sequence)
            facts = {"approval": spec.approval, "behavior": spec.name, **({"error": why} if why else {})}
            facts |= {"for": str(held.user)} if held.user else {}
            host.port.bus.shared(JobRecords).decisions.note(
                host.log, key, host.name, what, tuple(facts), tuple(facts.values())
            )

    def _refuse(self, inbound: Inbound, error: AgentBusError) -> None:
        self.counters.received += 1
        if isinstance(error, DeadlineExceeded):
            self.counters.expired += 1
        elif not isinstance(error, SchemaMismatch):  # already counted as malformed
            self.counters.refused += 1
        if inbound.engagement is not None:
            inbound.engagement.end()
        answer(self.host, inbound, 0, error)

    @property
    def _name(self) -> str:
        return f"{self.host.name}.{self.spec.name}"
