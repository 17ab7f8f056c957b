"""Sends the awards of one job, and monitors its winners. It is the lowest layer of `Delegation`.

A bidder is identified by its key (see `_weighted_negotiation`). Its award, its cancellation and the checks whether it
is alive go to the inbox of its node.

If the heartbeats for an award are missing, the award or the reply may be lost, so the award is sent again. A winner
recognizes the copy, and resends its reply without running the job again.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from .._support._subjects import check_length
from ..errors import (
    AgentBusError,
    Unauthorized,
)
from ..messaging._encoding._serialization import (
    NO_CAUSE,
    Cause,
    RequestOptions,
)
from ..messaging._ports._port_base import with_room
from ..messaging._ports._port_requests import TIMED
from ..messaging._ports._reply_stream_reader import IN_PARTS, IN_TIME, StreamingCall
from ..messaging._ports._request_route import RequestRoute
from ..messaging._ports._sending_port import Port
from ..messaging._requests._accepted_request_tracking import BEAT_S
from ..messaging._requests._heartbeat_monitor import LONGEST_SILENCE_S, SILENCE_S
from ..messaging._requests._pending_calls import RequestCall
from ..messaging._requests._quarantine import is_quarantined, quarantine_error
from ..transports._extensions import extensions_of
from ._award_replies import AwardCall, RepeatedAwardCall, ResultStream, StreamingAwardCall
from ._buyer_decisions import BuyerDecisions
from ._codec import (
    Award,
    Cancellation,
    JobConfirmation,
    Proposal,
    award,
)
from ._contract_net import Accept, Event
from ._decision_history import JobKey, job_id
from ._job_queue import JobQueue
from ._job_records import LOOK_S, JobRecords, KnownBidders
from ._move_planning import WaitingJob
from ._standing_offer import Move, StandingOffer
from ._terms import Terms, name_of, peer_of
from ._weighted_negotiation import quarantine_refusal

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


RESEND_S = 1.4 * BEAT_S
"""Seconds without a heartbeat after which an award is sent again. Further copies follow at growing intervals."""


@dataclass(slots=True)
class SentAward:
    """An award that was sent.

    Attributes:
        inbox: The inbox of the winner's node.
        started: Whether the winner has reported the start of the job.
        pinned: Whether the job cannot move, because the winner has asked for its approval.
        waiting: The job's entry in the queue, while the job is known to wait.
        blind_s: The last time at which the buyer was disconnected or blocked.
        resend_s: The earliest time for the next copy.
        is_gone: Whether the winner seemed to have ended without a reply.
    """

    call: AwardCall | StreamingAwardCall
    inbox: str
    sent_s: float
    message: Award
    started: bool = False
    pinned: bool = False
    waiting: WaitingJob | None = None
    blind_s: float = -inf
    resend_s: float = 0.0
    is_gone: bool = False

    @property
    def heartbeat_s(self) -> float:
        """The time of the winner's last heartbeat, or else of the award."""
        return max((each.heartbeat_s for each in (self.call.responders or {}).values()), default=self.sent_s)

    @property
    def is_queued(self) -> bool:
        """Whether the heartbeats have only reported the job as waiting."""
        return any(each.waited and each.begun_s is None for each in (self.call.responders or {}).values())

    @property
    def may_be_running(self) -> bool:
        """Whether the job has started, or may have started without a report."""
        return self.started or not (self.message.report_start or self.waiting or self.is_queued)

    @property
    def may_have_crashed_it(self) -> bool:
        """Whether the job was running when its winner became silent, and the buyer was able to notice."""
        return self.may_be_running and not self.call.not_started and self.blind_s <= self.heartbeat_s


class AwardSender(RequestCall, ABC):
    """The awards of a job. `Delegation` sets the attributes."""

    _port: Port
    _time: Callable[[], float]
    _log: FilteringBoundLogger
    _records: JobRecords
    _queue: JobQueue
    _audience: KnownBidders
    _machine: StandingOffer
    _name: str
    _result_type: type[Message]
    _terms: Terms
    _cause: tuple[int, Cause | str]
    _work_id: str
    _may_repeat: bool
    _patient: bool
    _stream_timeouts: tuple[float, float] | None
    _began_s: float
    _started_s: float
    _checked_s: float
    _proposals: dict[str, Proposal]
    _awards: dict[str, SentAward]
    _streams: dict[str, StreamingAwardCall]
    _last_message_s: dict[str, float]  # the last message of each winner since the last wake-up

    @abstractmethod
    def handle(self, event: Event) -> None: ...

    @abstractmethod
    def replied(self, bidder: str) -> None: ...

    @abstractmethod
    def performed(self, bidder: str, kind: str, payload: bytes) -> None: ...

    @abstractmethod
    def failed(self, bidder: str, error: AgentBusError) -> None: ...

    @abstractmethod
    def first_chunk(self, bidder: str, kind: str | None, chunk: bytes | AgentBusError | None) -> None: ...

    @abstractmethod
    def job_started(self, holder: str) -> None: ...

    @abstractmethod
    def winner_is_alive(self, winner: str) -> None: ...

    @property
    def buyer(self) -> str:
        """The buyer's name."""
        return self._port.source

    @property
    def key(self) -> JobKey:
        """The key of the job. Its sequence number is valid once the call for proposals has been sent."""
        return self._port.source, self._port.bus.epoch, self.sequence

    def _decisions(self) -> BuyerDecisions:
        bus, history, waited_s = self._port.bus, self._records.decisions, self._started_s - self._began_s
        return BuyerDecisions(bus, history, self._log, self._machine, self.key, self._name, self._terms.value, waited_s)

    def _set_aside(self, what: str, bidder: str, reason: str) -> None:
        proposal = self._proposals.get(bidder)
        self._decisions().set_aside(what, bidder, None if proposal is None else proposal.node, reason)

    def _is_quarantined(self, bidder: str) -> bool:
        standings = self._port.bus.standings
        return standings is not None and is_quarantined(standings, peer_of(bidder))

    # -- awards ------------------------------------------------------------------------------------------------------

    def _award(self, effect: Accept) -> None:
        port, bidder = self._port, effect.ranked.bid.bidder
        try:
            inbox = self._inbox_of(bidder)
        except AgentBusError as error:
            self.failed(bidder, error)
            return
        self._decisions().awarded(effect)
        name = name_of(bidder)
        what = f"{self._name} to {name!r}"
        if self._stream_timeouts is None:
            award_call = AwardCall(self, self.future, bidder, what, effect.timeout_s)
        else:
            idle_s, timeout_s = self._stream_timeouts
            reading = ResultStream(self, port.bus.loop, bidder)
            award_call = StreamingAwardCall(port, reading, what, of=name, idle_s=idle_s, timeout_s=timeout_s)
            award_call.on_heartbeat = partial(self.winner_is_alive, bidder)
            self._streams[bidder] = award_call
        award_call.port = port
        award_call.on_awaited_method = self.on_awaited_method
        award_call.handled = self.handled
        self._started_s = self._time()
        message = self._encode(effect)
        sent = SentAward(award_call, inbox, self._started_s, message)
        self._awards[bidder] = sent
        self._records.begin(bidder, self)
        self._queue.award_sent(bidder, suspect=message.report_start)
        try:
            self._transmit(bidder, sent, award_call)
        except AgentBusError as error:
            award_call.not_started = True
            self.failed(bidder, error)

    def _encode(self, effect: Accept) -> Award:
        machine, bidder = self._machine, effect.ranked.bid.bidder
        message = award(self.sequence, effect.ranked, name_of(bidder))
        message.seat = machine.seats[bidder]
        if self._work_id:
            message.work_id = self._work_id
        if isinstance(effect, Move):
            message.moved = True
            message.referred = True
        elif bidder in machine.referred:
            message.referred = True
        else:
            message.referable = machine.may_refer(bidder)
        shares_seat = len(machine.seats) > len(set(machine.seats.values()))
        if self._may_repeat or machine.failures or (shares_seat and not message.referred):
            message.may_repeat = self._may_repeat = True
        if machine.deaths or machine.unresponsive:
            message.report_start = True
        return message

    def _transmit(self, bidder: str, sent: SentAward, request: RequestCall) -> None:
        _, cause = self._cause
        called, before = job_id(self.key), cause if isinstance(cause, Cause) else NO_CAUSE
        cause = Cause(
            called,
            before.first or called,
            before.budget,
            before.trace,
            user=before.user,
            scoped_ids=before.scoped_ids,
            decision=before.decision,
            from_stored_work=before.from_stored_work,
            rank=before.rank,
            held_limits=before.held_limits,
        )
        asking = TIMED if self._stream_timeouts is None else IN_TIME if request.timeout_s < inf else IN_PARTS
        route = self._route(sent.message, name_of(bidder), sent.inbox, asking)
        self._port.ask(route, sent.message, request, request.timeout_s, cause)

    def _route(self, message: Award, name: str, inbox: str, asking: RequestOptions) -> RequestRoute[Message]:
        """Return the cached route of the awards to a bidder."""
        port, hops = self._port, self._cause[0]
        reply = self._result_type
        key = (Award, reply, f"{name} {inbox}", hops, asking)
        route = port.routes.get(key)
        if route is None:
            port.routes = with_room(port.routes)
            route = port.route(inbox, message, reply, hops, alone=False, to=name, asking=asking)
            port.routes[key] = route
        return route

    def _inbox_of(self, bidder: str) -> str:
        """Return the inbox for a bidder's award.

        Raises an `AgentBusError` if the node's name is invalid, or the bidder was quarantined after bidding closed.
        """
        if self._is_quarantined(bidder):
            raise quarantine_refusal()
        return check_length(self._port.bus.heartbeats.where(self._proposals[bidder].node, peer_of(bidder).epoch))

    def _cancel(self, bidder: str) -> None:
        if (sent := self._awards.get(bidder)) is not None:
            self._send(sent.inbox, Cancellation(call=self.sequence, agent=name_of(bidder)))

    def _send(self, subject: str, message: Message) -> None:
        hops, cause = self._cause
        with suppress(AgentBusError):  # best effort: otherwise the bid expires
            self._port.put(subject, message, hops, cause)

    def _void(self, bidder: str) -> None:
        """Forget an award whose receiver does not have the job."""
        sent = self._awards.pop(bidder)
        sent.call.end()
        self._port.bus.calls.remove(sent.call)
        self._uncount(bidder, sent)

    def _forget_call(self, request: RequestCall) -> None:
        if request.sequence < 0:  # A request is registered only when its frame is sent.
            self._port.bus.end_turn()
        self._port.bus.calls.remove(request)

    def _uncount(self, bidder: str, sent: SentAward) -> None:
        self._records.end(bidder, self)
        self._dequeue(sent)
        self._queue.award_ended(bidder, suspect=sent.message.report_start)

    def _dequeue(self, sent: SentAward, *, moved: bool = False) -> None:
        if sent.waiting is not None:
            self._queue.remove(sent.waiting, moved=moved)
            sent.waiting = None

    def _let_go(self) -> None:
        """Stop waiting for replies, except for the chunks of a winner that has started to stream its result."""
        bus = self._port.bus
        streaming_calls = {self._streams.get(name) for name in self._machine.done}
        bus.calls.remove(self)
        for bidder, sent in self._awards.items():
            award_call = sent.call
            self._uncount(bidder, sent)
            if isinstance(award_call, StreamingCall) and award_call in streaming_calls:
                continue
            if not award_call.over or sent.is_gone:  # A winner that reconnects is cancelled at its next heartbeat.
                bus.heartbeats.leave(award_call)
            if isinstance(award_call, StreamingCall):
                award_call.end()
            bus.calls.remove(award_call)
        # Break the reference cycles to self, so that no garbage collection is needed.
        self._awards.clear()
        for stream in self._streams.values():
            stream.on_heartbeat = None

    # -- monitoring --------------------------------------------------------------------------------------------------

    def record_activity(self, winner: str) -> None:
        """Record a message from a winner, which shows that the winner is still working.

        A message only postpones the winner's replacement, so the state machine needs it only at the next wake-up.
        """
        self._last_message_s[winner] = self._time()

    def _is_silent(self, bidder: str, now: float) -> bool:
        """Return whether a winner has sent no heartbeat for `SILENCE_S`.

        The peer view holds only the newest process of a node name, so it can drop a winner that is still working.
        """
        return now - self._awards[bidder].heartbeat_s >= SILENCE_S

    def _check(self, bidder: str, now: float) -> None:
        """Check the standing and the heartbeats of a winner that is working."""
        bus = self._port.bus
        sent = self._awards[bidder]
        award_call, inbox, sent_s = sent.call, sent.inbox, sent.sent_s
        if self._is_quarantined(bidder):
            self._cancel(bidder)
            award_call.fail(quarantine_error(name_of(bidder)))
            return
        if award_call.responders is None and extensions_of(bus.transport).was_denied(inbox):
            remedy = f"Allow this node to publish to {bus.subjects.realm}.in.>"
            award_call.fail(Unauthorized(f"the broker has denied the award to {name_of(bidder)!r}. {remedy}"))
            return
        if not bus.transport.connected or now - max(self._checked_s, sent_s) > 2 * LOOK_S:
            sent.blind_s = now
            # A node that was blocked has lost nothing, and must first read the messages that have arrived.
            sent.resend_s = now + RESEND_S if bus.transport.connected else now
        # Silence does not count while this node is disconnected or blocked.
        has_heartbeat = award_call.responders is not None and sent.heartbeat_s >= self._checked_s
        if self._patient and (
            sent.blind_s == now or has_heartbeat or award_call.arriving or self._may_block(sent, now)
        ):
            self.record_activity(bidder)
        answered, replied_s = self._queue.last_replies.get(bidder, (inf, 0.0))
        if answered < award_call.sequence and replied_s >= self._checked_s:
            # Replies to earlier awards are still arriving, so this one is probably behind them.
            sent.resend_s = max(sent.resend_s, replied_s + RESEND_S)
            if self._patient:
                self.record_activity(bidder)
        is_due = now >= max(sent.heartbeat_s + RESEND_S, sent.resend_s)
        if is_due and not award_call.arriving:
            self._resend(bidder, sent, now)
        if award_call.responders is None and not award_call.arriving and now - sent_s >= SILENCE_S:
            # The winner has sent no heartbeat yet. Monitor its node, because a ping to its name may reach another copy.
            peer = peer_of(bidder)
            bus.heartbeats.meet(award_call, peer.name, peer.epoch, inbox, sent_s)

    def _may_block(self, sent: SentAward, now: float) -> bool:
        """Return whether a silent winner gets more time, because its handler may be blocking its event loop.

        This delays nothing after a crash, which the broker reports. A waiting job needs no extra time, because its
        winner cannot start it without a confirmation.
        """
        since_s = sent.heartbeat_s
        limit_s = min(LONGEST_SILENCE_S, (self._machine.ends_s - since_s) / 2)
        return sent.may_be_running and now + SILENCE_S <= since_s + limit_s

    def keeps_job(self, winner: str) -> bool:
        """Handle a winner's question, and return whether it may start the job. See `runtime._jobs._confirmations`."""
        self.winner_is_alive(winner)
        if winner not in self._machine.doing:
            return False
        if not self._patient:  # The buyer has asked for further attempts.
            return True
        self.record_activity(winner)
        return winner not in self._machine.failures

    def send_confirmation(self, node: str, winner: str, confirmation: JobConfirmation) -> None:
        """Send the answer to a question about several jobs of this buyer."""
        confirmation.agent = name_of(winner)
        with suppress(AgentBusError):  # The winner asks again.
            self._port.put(self._port.bus.heartbeats.where(node, peer_of(winner).epoch), confirmation, 0, "")

    def reply_lost(self, winner: str) -> None:
        """Handle a winner's report that the job has ended. The reply would have arrived before that report."""
        self.winner_is_alive(winner)
        sent = self._awards.get(winner)
        if sent is not None and winner in self._machine.doing and not sent.call.arriving:
            self.record_activity(winner)
            self._resend(winner, sent, self._time(), reply_lost=True)

    def _resend(self, bidder: str, sent: SentAward, now: float, *, reply_lost: bool = False) -> None:
        sent.resend_s = now + (now - max(sent.heartbeat_s, sent.blind_s)) / 2
        sent.message.repeats = sent.call.sequence
        sent.message.reply_lost = reply_lost
        copy = RepeatedAwardCall(self.future, sent.call.what, sent.call.timeout_s - (now - sent.sent_s))
        if copy.timeout_s > 0:
            with suppress(AgentBusError):
                self._transmit(bidder, sent, copy)
            self._port.bus.loop.call_soon(self._forget_call, copy)  # The copies of a batch share a frame.
