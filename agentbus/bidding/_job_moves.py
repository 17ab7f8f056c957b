"""Moves one job from a winner to another agent, and calls for bids again. It is the middle layer of `Delegation`."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from contextlib import suppress

from google.protobuf.message import DecodeError, Message

from ..errors import (
    AgentBusError,
    Busy,
    DeadlineExceeded,
    HandlerFailed,
    NoResponders,
    NotConnected,
    Refused,
    SchemaMismatch,
)
from ..messaging._requests._pending_calls import RequestCall
from ._award_replies import AwardCall, StreamingAwardCall
from ._awarding import RESEND_S, AwardSender
from ._bid_probe import BidProbe
from ._codec import (
    REFERRAL,
    Award,
    CallForProposals,
    JobInquiry,
    JobQuote,
    JobRecall,
    JobReturned,
    Proposal,
    Referral,
    rejection,
)
from ._contract_net import (
    CallAgain,
    Declined,
    Effect,
    Nobody,
    WinnerFailed,
)
from ._move_planning import WaitingJob
from ._standing_offer import MAX_DEATHS
from ._terms import key_of, name_of

REPEATED_BYTES = 64 << 10
"""A larger call is not repeated while bidders are silent, because it may still be in transit."""
ISOLATION_WAIT = 0.05
"""The fraction of its remaining time for which a job's last try waits for a worker without other interrupted jobs."""


class LaterCall(RequestCall):
    """A further call for proposals, which passes the answers to its job. `for_quotes` is whether it is an inquiry."""

    def __init__(self, job: JobMover, timeout_s: float, *, for_quotes: bool) -> None:
        super().__init__(job.future, job.what, timeout_s)
        self.for_quotes = for_quotes
        self._job = job

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        self._job.answered_again(self, kind, source, payload)

    def nobody(self, note: str = "") -> None:
        self._job.no_bidders(note)

    def fail(self, error: AgentBusError) -> None:
        """The job treats a call that has failed like a call without answers."""


class JobMover(AwardSender):
    """The part of `Delegation` that `JobQueue` uses. `Delegation` sets the attributes."""

    _job: Message
    _call: CallForProposals
    _size: int
    _sample: int
    _in_window = False
    _was_offline = False
    _avoids_until_s: float | None = None
    _later_calls: tuple[LaterCall, ...] = ()

    @abstractmethod
    def _apply(self, effects: list[Effect]) -> None: ...

    def _leave_window(self) -> None:
        if self._in_window:
            self._in_window = False
            self._queue.window.leave(self._size)

    # -- reports of workers ----------------------------------------------------------------------------------------

    def job_waits(self, holder: str, *, late: bool = False) -> None:
        """Handle a winner's report that the job waits in its mailbox."""
        sent, machine, queue = self._awards.get(holder), self._machine, self._queue
        if sent is None or sent.started or sent.pinned or holder not in machine.doing or holder in machine.failures:
            return
        if sent.waiting is None:
            machine.waited = True
            sent.waiting = WaitingJob(self.sequence, holder, machine, machine.refusers(), self._sample, self._time())
            queue.add(sent.waiting, self._port)
            # All idle bidders compete in the first round, and not only those whose reports arrive first.
            for bidder, _, _ in machine.candidates:
                is_idle = bidder not in queue.working and not self._proposals[bidder].wait_s
                if is_idle and bidder in self._audience.known:
                    queue.rebalancer.presume_idle(bidder)
        if late:
            queue.rebalancer.late(sent.waiting)

    def job_started(self, holder: str) -> None:
        """Handle a report or a heartbeat which shows that the job has started."""
        if (sent := self._awards.get(holder)) is not None:
            if sent.waiting is not None or (sent.pinned and not sent.started):
                self._started_s = self._time()
            sent.started = True
            self._dequeue(sent)
            self._leave_window()

    def job_pinned(self, holder: str) -> None:
        """Handle a report or a heartbeat which shows that the winner has asked for the job's approval."""
        if (sent := self._awards.get(holder)) is not None:
            sent.pinned = True
            self._dequeue(sent)
            self._leave_window()

    def job_quoted(self, worker: str, node: str, quote: JobQuote) -> None:
        """Handle the answer to an inquiry."""
        if worker in self._awards and not quote.HasField("bid"):
            if not self._awards[worker].pinned:
                self.job_started(worker)
            return
        if quote.HasField("bid") and not self._machine.has_bid(worker):
            self._machine.quoted(worker)
            self._proposals.setdefault(worker, Proposal(node=node))
            if worker not in self._audience.known:
                self._audience.heard(worker)
        if worker not in self._awards and (self._is_quarantined(worker) or self._must_avoid(worker)):
            quote.ClearField("bid")
        for sent in self._awards.values():
            if sent.waiting is not None:
                self._queue.rebalancer.quote(sent.waiting, worker, quote, self._time())

    def _follow_heartbeats(self, bidder: str) -> None:
        """Make up for reports that were lost."""
        sent = self._awards[bidder]
        if sent.started or not sent.call.responders:
            return
        if sent.waiting is not None and sent.heartbeat_s <= sent.sent_s and not sent.is_queued:
            return  # The buyer monitors a winner that has sent no heartbeat.
        if not sent.is_queued:
            self.job_started(bidder)
        elif any(each.needs_approval for each in sent.call.responders.values()):
            self.job_pinned(bidder)
        elif all(each.queued for each in sent.call.responders.values()):
            self.job_waits(bidder)

    # -- moves -----------------------------------------------------------------------------------------------------

    def draw_helpers(self) -> list[str]:
        """Return random workers to ask for quotes while the job waits. Only a sampled job has any."""
        return []

    def ask_for_quotes(self, job: WaitingJob, workers: tuple[str, ...]) -> None:
        """Send an inquiry to each worker. It carries the job only for the workers that do not store it."""
        price = 0.0 if self._terms.second_price else self._machine.bid_of(job.holder).bid
        without_job: list[str] = []
        for worker in workers:
            if worker in job.forgotten_by or not self._machine.has_bid(worker):
                without_job.append(worker)
                continue
            node = self._port.bus.name
            inquiry = JobInquiry(call=self.sequence, agent=name_of(worker), price=price, node=node, type=self._name)
            with suppress(AgentBusError):  # The round ends without this quote.
                self._port.put(self._inbox_of(worker), inquiry, 0, "")
        if without_job:
            self._end_later_calls()
            self._call_later(CallForProposals(only=without_job, price=price, waited=True))

    def recall(self, holder: str) -> None:
        """Ask a winner to return the job."""
        with suppress(AgentBusError):  # The job stays where it is.
            self._port.put(self._awards[holder].inbox, JobRecall(call=self.sequence, agent=name_of(holder)), 0, "")

    def _passed_back(self, bidder: str, kind: str, payload: bytes) -> None:
        """Handle a `JobReturned` or a `Referral`."""
        try:
            reply = (Referral if kind == REFERRAL else JobReturned).FromString(payload)
        except DecodeError as error:
            self.failed(bidder, SchemaMismatch(f"not a {kind}: {error}"))
            return
        machine = self._machine
        if bidder not in machine.doing:
            return
        if isinstance(reply, Referral):
            self._void(bidder)
            self._apply(machine.refer(bidder, reply.price, self._time()))
            return
        if reply.stopping:
            self._queue.worker_left_s = self._time()
            self._audience.missed([bidder])
        self._returned(bidder)

    def _returned(self, holder: str) -> None:
        sent = self._awards[holder]
        target = None if sent.waiting is None else sent.waiting.target
        self._dequeue(sent, moved=True)
        self._void(holder)
        self._apply(self._machine.returned(holder, target, self._time()))

    def _pass_over(self, winner: str) -> None:
        self._queue.without_room[self] = None
        self._apply(self._machine.pass_over(winner, self._time()))

    def call_early(self) -> bool:
        """Call for bids now if the job waits for its next call, and return whether it did."""
        if not self._machine.is_between_calls:
            return False
        self._apply([CallAgain()])
        return True

    # -- failures --------------------------------------------------------------------------------------------------

    def failed(self, bidder: str, error: AgentBusError) -> None:
        """Handle the failure of a winner."""
        machine, sent = self._machine, self._awards.get(bidder)
        if bidder not in machine.doing:
            return
        if self._is_quarantined(bidder):
            self._set_aside("discarded", bidder, "it was quarantined before it finished the job")
        elif sent is not None and not self._port.bus.closed:
            is_full = sent.call.not_started and isinstance(error, Busy)
            if is_full and (machine.waited or self._queue.working[bidder] > 1 or self._queue.without_room):
                self._void(bidder)
                self._pass_over(bidder)
                return
            if sent.call.not_started and (machine.waited or sent.is_queued) and isinstance(error, Busy | NotConnected):
                self._returned(bidder)
                return
            is_lost = sent.call.not_started or sent.call.is_lost or self._time() - sent.heartbeat_s >= RESEND_S
            if is_lost and not sent.call.has_reply and isinstance(error, DeadlineExceeded | NoResponders):
                self._gone(bidder)
            elif isinstance(error, HandlerFailed) and error.error_type == SystemExit.__name__:
                self._forgive_bidders()
                machine.left(self._time(), died_running=True)
            elif _has_stopped(error):
                machine.left(self._time(), died_running=False)
        self.handle(WinnerFailed(bidder, error))

    def _must_avoid(self, worker: str) -> bool:
        """Return whether this is the job's last try, and the worker has another job that may have caused a crash."""
        machine = self._machine
        silent = sum(self._awards[each].may_have_crashed_it for each in machine.doing if each in machine.failures)
        if machine.deaths + silent < MAX_DEATHS - 1 or worker not in self._queue.suspects:
            return False
        now = self._time()
        if self._avoids_until_s is None:
            self._avoids_until_s = now + ISOLATION_WAIT * (machine.ends_s - now)
        return now < self._avoids_until_s

    def _gone(self, bidder: str) -> None:
        """Record that a winner's process has ended without a reply."""
        sent = self._awards[bidder]
        if self._machine.waited and not sent.started:
            self._queue.worker_left_s = self._time()
        self._forgive_bidders()
        self._audience.missed([bidder])
        self._machine.avoid(self._queue.suspects)
        sent.is_gone = True
        if (bidder, self.sequence) in self._queue.withdrawn_bids:  # It has stopped gracefully.
            self._machine.left(self._time(), died_running=False)
        else:
            self._machine.left(self._time(), died_running=sent.may_have_crashed_it, vanished=bidder)

    def _forgive_bidders(self) -> None:
        """Stop counting the workers as dead that have answered a call since, for any job."""
        for worker in self._machine.absent.intersection(self._audience.known):
            self._machine.forgive(worker, self._time())

    def _search_absent(self, now: float) -> None:
        """Repeat the awards of the absent winners. A winner that has finished its job sends no heartbeats."""
        for winner in sorted(self._machine.absent):
            if (sent := self._awards.get(winner)) is not None and now >= sent.resend_s:
                self._resend(winner, sent, now)
                sent.resend_s = now + RESEND_S

    def winner_is_alive(self, winner: str) -> None:
        """Handle a heartbeat or a reply. If the winner seemed to be gone, it was only disconnected."""
        sent = self._awards.get(winner)
        if sent is None or not sent.is_gone:
            return
        sent.is_gone = False
        if isinstance(sent.call, StreamingAwardCall) and sent.call.over:
            # A failed stream cannot be read again, so the worker needs a new award.
            self._may_repeat = True
            self.recall(winner)
            self._cancel(winner)
            self._void(winner)
            self._machine.readmit(winner, self._time())
            return
        self._machine.reinstate(winner, self._time())
        if isinstance(sent.call, AwardCall) and not sent.call.has_reply:
            sent.call.reopen()

    def _resume_award(self, winner: str) -> None:
        """Wait again for a former winner that has answered a call. It may still have the job, or its result."""
        sent = self._awards.get(winner)
        if self._machine.phase != "bidding" or sent is None or not sent.is_gone:
            return
        if isinstance(sent.call, StreamingAwardCall):
            self.winner_is_alive(winner)
            return
        now = self._time()
        was_running = winner in self._machine.absent
        if not self._machine.reinstate(winner, now):
            return
        call = AwardCall(self, self.future, winner, sent.call.what, self._machine.ends_s - now)
        call.port = self._port
        self._port.bus.calls.add(sent.call.sequence, call)
        sent.call.end()
        sent.call = call
        sent.sent_s = now
        sent.is_gone = False
        self._resend(winner, sent, now)
        if self._machine.waited and not was_running:
            self.job_waits(winner)

    # -- later calls -----------------------------------------------------------------------------------------------

    def _call_later(self, message: CallForProposals) -> None:
        """Send the job again, with the additional fields in `message`."""
        port, (hops, cause), now = self._port, self._cause, self._time()
        message.MergeFrom(self._call)
        message.repeats = self.sequence
        request = LaterCall(self, max(0.001, self._machine.ends_s - now), for_quotes=bool(message.only))
        self._later_calls += (request,)
        with suppress(AgentBusError):  # The call is repeated, as if the bidders were silent.
            port.ask(port.route_of_calls(self._job, message, Award, hops), message, request, request.timeout_s, cause)

    async def _probe(self, workers: frozenset[str]) -> bool:
        """Return whether one of these workers bids for the job. All bids are rejected, so nobody keeps the job."""
        port = self._port
        hops, cause = self._cause
        message = CallForProposals(waited=True)
        message.MergeFrom(self._call)
        probe = BidProbe(port.bus, self.what, workers)
        try:
            with suppress(AgentBusError):  # The job waits for its turn.
                port.ask(port.route_of_calls(self._job, message, Award, hops), message, probe, probe.timeout_s, cause)
                await asyncio.wait([probe.future], timeout=probe.timeout_s)
        finally:
            self._forget_call(probe)
            if probe.sequence > 0:
                self._send(port.bus.subjects.closed(self._name), rejection(probe.sequence, None))
        return probe.has_bid

    def _repeat_call(self) -> None:
        """Repeat a call that has not been answered."""
        if (
            self._port.bus.transport.connected
            and self.sequence > 0
            and (self._size <= REPEATED_BYTES or self._was_offline)
        ):
            self._was_offline = False
            self._call_later(CallForProposals(waited=self._machine.waited))

    def no_bidders(self, note: str) -> None:
        """Handle the broker's report that no agent bids for this type."""
        if not self._machine.await_successor(self._time()):
            self.handle(Nobody(hint=note))

    def _end_later_calls(self) -> None:
        for request in self._later_calls:
            self._forget_call(request)
        self._later_calls = ()

    def answered_again(self, request: LaterCall, kind: str, source: str, payload: bytes) -> None:
        """Handle the answer to a later call. Quotes arrive in reports, so a reply to an inquiry is a refusal."""
        machine, key = self._machine, key_of(source, self._port.bus.calls.sender_epoch)
        if key in machine.accepted:
            self._resume_award(key)
            has_had_job = key in machine.accepted
            self.handle(Declined(key, Refused("it has already had this job") if has_had_job else Busy("it reconnects")))
            return
        if not request.for_quotes:
            self.answer(kind, source, payload)
            return
        self.job_quoted(key, "", JobQuote())
        self._queue.step_soon()


def _has_stopped(error: AgentBusError) -> bool:
    return isinstance(error, NoResponders) or (isinstance(error, HandlerFailed) and error.error_type == "Cancelled")
