"""Passes the awards and other orders that arrive in a node's inbox to the agents that made the bids.

A message to an agent's name reaches any node that hosts the name, and reaches no agent whose subscription is withdrawn.
A buyer therefore sends these messages to the inbox of the bidder's node. Every role that may offer jobs may publish
there. The inbox contains the epoch, so each process that shares a node's name has its own inbox.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from ...bidding._codec import (
    AWARD,
    CALL,
    CANCELLATION,
    CONFIRMATION,
    INQUIRY,
    RECALL,
    REJECTION,
    Award,
    CallForProposals,
    Cancellation,
    JobConfirmation,
    JobInquiry,
    JobRecall,
    Rejection,
)
from ...bidding._decision_history import JobKey
from ...errors import NoResponders, SchemaMismatch, SubjectError
from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import Failure, as_error
from ...messaging._ports._sending_port import Port
from ._stopped_bidders import StoppedBidders

Order = Award | Cancellation | JobConfirmation | JobInquiry | JobRecall | CallForProposals | Rejection
ORDERS: dict[str, type[Order]] = {
    AWARD: Award,
    CANCELLATION: Cancellation,
    CONFIRMATION: JobConfirmation,
    INQUIRY: JobInquiry,
    RECALL: JobRecall,
    CALL: CallForProposals,
    REJECTION: Rejection,
}
"""The messages from a buyer to one bidder. Calls and rejections come this way only for a sampled job."""

Decided = Callable[[Inbound, int], object]
"""Handles the order at an index of a frame."""


class AwardInbox:
    """The bidding agents of one node: ``bus.shared(AwardInbox)``.

    Attributes:
        draining: the jobs that stopping agents are still finishing, by the agent's name and the job's key. Each value
            handles the confirmations of its job.
        stopped: the replies of the agents that have begun to stop.
    """

    def __init__(self, bus: Bus) -> None:
        self._agents: dict[str, Decided] = {}
        self.draining: dict[tuple[str, JobKey], Decided] = {}
        self.stopped = StoppedBidders()
        self._port: Port | None = None
        for type_name in ORDERS:
            bus.hear(type_name, self._receive)

    def join(self, port: Port, decided: Decided) -> None:
        """Pass the messages for the agent that owns `port` to `decided`."""
        self._port = self._port or port.named(port.source)
        self._agents[port.source] = decided

    def leave(self, name: str) -> None:
        """Refuse further awards to an agent. A second call does nothing."""
        self._agents.pop(name, None)

    def _receive(self, inbound: Inbound) -> None:
        frame = inbound.frame
        kind = ORDERS[frame.type]
        for index, payload in enumerate(frame.payloads):
            try:
                order = kind.FromString(payload)
                name = order.agent
                if isinstance(order, Award) and order.repeats and self._repeat_reply(inbound, order):
                    continue
                if isinstance(order, JobConfirmation) and self.draining:
                    self._confirm_draining(inbound, index, order)
                if (decided := self._agents.get(name)) is not None:
                    decided(inbound, index)
                elif isinstance(order, Award) and (name, (frame.source, frame.epoch, order.call)) in self.draining:
                    continue  # Refusing a repeated award would make the buyer start the running job elsewhere.
                elif inbound.reply and self._port is not None:
                    error = NoResponders(f"agent {name!r} has stopped since it made its bid")
                    # The buyer waits only for the reply to the first copy of an award.
                    first_copy = order.repeats if isinstance(order, Award) else 0
                    number = first_copy or frame.sequence + index
                    self._port.named(name).reply_error(inbound.inbox, number, error, frame.hops + 1)
            except (DecodeError, UnicodeDecodeError, SubjectError) as error:
                raise SchemaMismatch(f"not a {frame.type}: {error}") from None

    def _confirm_draining(self, inbound: Inbound, index: int, confirmation: JobConfirmation) -> None:
        """Pass a confirmation to the stopping agent that has asked for it."""
        frame, calls = inbound.frame, (*confirmation.confirmed, *confirmation.revoked)
        receivers = (self.draining.get((confirmation.agent, (frame.source, frame.epoch, call))) for call in calls)
        for decided in dict.fromkeys(filter(None, receivers)):
            decided(inbound, index)

    def _repeat_reply(self, inbound: Inbound, award: Award) -> bool:
        """Send the reply of a stopped agent again, and return whether there was such a reply.

        A running agent first reports that the job has ended. This node may exit before the buyer answers a report.
        """
        frame = inbound.frame
        reply = self.stopped.reply_to(award.agent, (frame.source, frame.epoch, award.call), award.repeats)
        if reply is None or not inbound.reply or self._port is None:
            return False
        if isinstance(reply, Failure) and as_error(reply.SerializeToString()).retryable:
            return False  # The stop may have caused the error. A refusal lets the buyer call for the agent's successor.
        self._port.named(award.agent).reply(inbound.inbox, award.repeats, reply, frame.hops + 1)
        return True
