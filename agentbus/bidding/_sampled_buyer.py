"""Offers a job to a sample of the bidders. `_sampling` decides, and this module does its I/O.

Each bidder in the sample receives its own call and rejection in its node's inbox, like an award. Shared subjects for
groups of bidders would save the buyer some frames, but every bidder would need further subscriptions and permissions,
and the groups would differ in size.
"""

from __future__ import annotations

from contextlib import suppress

from google.protobuf.message import Message

from .._support._subjects import check_length
from ..errors import AgentBusError, NoResponders
from ..messaging._encoding._serialization import FAILURE_TYPE, as_error
from ..messaging._requests._pending_calls import RequestCall
from ._buyer import Delegation
from ._codec import Award, CallForProposals, Rejection
from ._job_moves import LaterCall
from ._offer_window import MAX_BYTES
from ._sampling import SampledOffer
from ._terms import key_of, name_of, peer_of


class _DirectCall[R: Message](LaterCall):
    """A further call for proposals that goes to one bidder."""

    def __init__(self, job: SampledDelegation[R], bidder: str, timeout_s: float, *, for_quotes: bool) -> None:
        super().__init__(job, timeout_s, for_quotes=for_quotes)
        self._bidder = bidder
        self._on_absence = job.bidder_absent

    def nobody(self, note: str = "") -> None:
        self._on_absence(self._bidder)


class SampledDelegation[R: Message](Delegation[R]):
    """A `Delegation` whose argument `sample` is at least 1."""

    _machine_class = SampledOffer
    _machine: SampledOffer
    _inboxes: dict[str, str]  # the bidders that have received a call of their own
    _first_bidder = ""  # the receiver of the first call, unless that went to all bidders
    _has_called_all = False

    def _prepare_call(self) -> None:
        super()._prepare_call()
        self._inboxes = {}
        self._machine.working = self._queue.working
        # An inbox does not accept large messages, and the copies of two jobs must fit into the offer window.
        copies_size = self._size * self._sample
        if self._size > self._port.bus.transport.max_payload // 2 or copies_size > MAX_BYTES // 2:
            self._sample = 0
        else:
            self._size = copies_size

    # -- calls -----------------------------------------------------------------------------------------------------

    def _send_call(self) -> None:
        sample: list[str] = []
        if self._sample:
            sample = self._queue.pool.choose(self._sample, self._expected, self._records.rng.sample, self._time())
        if not sample:
            self._has_called_all = True
            super()._send_call()
            return
        self._expected = frozenset(sample)
        self._machine.restrict(self._expected)
        self._tick_at(self._next())
        self._first_bidder = sample[0]
        self._call_one(self._first_bidder, CallForProposals(), self)
        self._port.bus.end_turn()  # The other calls refer to the first call, which gets its number when it is sent.
        for bidder in sample[1:]:
            self._call_another(bidder, CallForProposals())

    def _call_one(self, bidder: str, message: CallForProposals, request: RequestCall) -> None:
        """Send the job to one bidder, with the additional fields in `message`."""
        port = self._port
        hops, cause = self._cause
        inbox = check_length(port.bus.heartbeats.where(self._queue.pool.nodes[bidder], peer_of(bidder).epoch))
        self._inboxes[bidder] = inbox
        message.MergeFrom(self._call)
        message.agent = name_of(bidder)
        message.type = self._name
        route = port.route(inbox, message, Award, hops, alone=False, asking=None, job=self._job)
        port.ask(route, message, request, max(0.001, self._machine.ends_s - self._time()), cause)

    def _call_another(self, bidder: str, message: CallForProposals) -> None:
        message.repeats = self.sequence
        request = _DirectCall(self, bidder, self.timeout_s, for_quotes=bool(message.only))
        self._later_calls += (request,)
        with suppress(AgentBusError):  # The bidder counts as silent.
            self._call_one(bidder, message, request)

    def _call_later(self, message: CallForProposals) -> None:
        if message.only and self._sample and all(map(self._queue.pool.nodes.get, message.only)):
            for worker in message.only:
                self._call_another(worker, CallForProposals(only=[worker], price=message.price, waited=True))
        else:
            self._has_called_all = True
            super()._call_later(message)

    def _repeat_call(self) -> None:
        if not self._machine.is_sampling:
            super()._repeat_call()
            return
        self._expected = self._awaited()
        self._machine.widen(self._expected, self._time())
        self._call_later(CallForProposals())

    def draw_helpers(self) -> list[str]:
        if not self._sample:
            return []
        without_jobs = self._awaited().difference(self._queue.working)
        return self._queue.pool.draw(self._sample, without_jobs, self._records.rng.sample)

    # -- answers ---------------------------------------------------------------------------------------------------

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        bidder = key_of(source, self._port.bus.calls.sender_epoch)
        if kind == FAILURE_TYPE and bidder in self._inboxes and isinstance(as_error(payload), NoResponders):
            self.bidder_absent(bidder)
        elif bidder not in self._machine.answered:  # A sample also receives the call to all bidders.
            super().answer(kind, source, payload)
            if (proposal := self._proposals.get(bidder)) is not None:
                self._queue.pool.add(bidder, proposal.node)

    def nobody(self, note: str = "") -> None:
        if self._first_bidder:
            self.bidder_absent(self._first_bidder)
        else:
            super().nobody(note)

    def bidder_absent(self, bidder: str) -> None:
        """Handle the report that a bidder or its node has stopped."""
        self._audience.missed([bidder])
        self._apply(self._machine.skip(bidder, self._time()))

    def _reject(self) -> None:
        if self._has_called_all:
            super()._reject()
        elif self._rejected is not None:
            self._port.bus.hold()
            for bidder, inbox in self._inboxes.items():
                self._send(inbox, Rejection(call=self.sequence, price=self._rejected.price, agent=name_of(bidder)))
