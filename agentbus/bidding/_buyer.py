"""The buyer's side of the contract net protocol. `Negotiation` decides, and this module does its I/O.

Messages are handled directly in the transport's callback, so each step of the protocol takes one loop iteration. The
award directly follows the last bid, and the rejections directly follow the result.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from google.protobuf.message import DecodeError, Message

from .._subjects import check_name
from ..errors import AgentBusError, Busy, InvalidBid, SchemaMismatch, SubjectError
from ..limits import BROKEN, KEPT
from ..messaging._pending_calls import RequestCall, parse_reply
from ..messaging._port_requests import TIMED
from ..messaging._reply_stream_reader import IN_PARTS, IN_TIME, ChunkQueue, Item, StreamingCall
from ..messaging._sending_port import Port
from ..messaging._serialization import FAILURE_TYPE, LARGE_TYPE, NO_CAUSE, Cause, as_error, full_name, serialize
from ._awarded_jobs import Deal, Winner
from ._codec import (
    CANCELLATION,
    PROPOSAL,
    SUBCONTRACTED,
    Award,
    Cancellation,
    Subcontracted,
    award,
    bid_of,
    call,
    rejection,
)
from ._contract_net import (
    Accept,
    Cancel,
    Declined,
    Effect,
    Ended,
    Event,
    Fell,
    Heard,
    Lost,
    Negotiation,
    Nobody,
    Performed,
    Proposed,
    Reject,
    Terms,
    Tick,
    Withdrawn,
    invalid,
)
from ._decision_history import JobKey, job_id
from ._job_records import LOOK_S, WINDOW_S, JobRecords, KnownBidders

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

    from ..messaging._deadline_queue import Bucket
    from ..peers import PeerView
    from ._award_rules import AwardRule, Ranked

R = TypeVar("R", bound=Message)

_AWARDED = ("to", "bid", "price", "within_s")
_DONE = ("type", "value", "winner", "by", "price", "payment")
_NOT_DONE = ("type", "value", "refused", "failed", "reason")
"""The names of the facts that are recorded for each kind of decision."""


class Delegation(RequestCall, Generic[R]):
    """Delegates one job: sends the call for proposals, collects bids, awards the job and waits for the result.

    The node's call registry treats this object as the pending call for proposals.

    Args:
        port: The buyer's port.
        job: The message that agents bid for.
        reply: The type of the result.
        rule: The award rule.
        terms: The terms of the call.
        peers: The view of live agents.
        log: Receives each decision at debug level.
        window_s, deadline_s, patience_s: See `Negotiation`.
        cause: The length and the last message of the chain that caused the job.
        spoken: For a streaming result, the timeout between chunks and the total timeout. Otherwise None.
    """

    __slots__ = (
        "_audience",
        "_bucket",
        "_busy",
        "_cause",
        "_closed",
        "_ended",
        "_expected",
        "_hears",
        "_job",
        "_lives",
        "_log",
        "_machine",
        "_name",
        "_peers",
        "_port",
        "_rejected",
        "_reply",
        "_reply_name",
        "_results",
        "_speakers",
        "_spoken",
        "_subcontracts",
        "_terms",
        "_time",
        "_todo",
        "_when_s",
    )

    def __init__(
        self,
        port: Port,
        job: Message,
        reply: type[R],
        rule: AwardRule,
        terms: Terms,
        peers: PeerView,
        log: FilteringBoundLogger,
        *,
        window_s: float = WINDOW_S,
        deadline_s: float,
        patience_s: float | None,
        cause: tuple[int, Cause | str],
        spoken: tuple[float, float] | None = None,
    ) -> None:
        loop = port.bus.loop
        self._time = loop.time
        now = loop.time()
        name = full_name(job)
        self._ended: asyncio.Future[Ended] = loop.create_future()
        super().__init__(cast("asyncio.Future[Any]", self._ended), f"{name} to any bidder", deadline_s)
        self._port = port
        self._job = job
        self._name = name
        self._reply = reply
        self._reply_name = full_name(reply)
        self._terms = terms
        self._log = log
        self._cause = cause
        self._peers = peers
        self._audience = _audience(port, self._name, peers, now)
        self._lives = self._audience.lives
        self._expected = self._audience.expected() - {port.source}
        self._machine = Negotiation(
            rule,
            value=terms.value,
            expected=self._expected,
            now=now,
            window_s=window_s,
            deadline_s=deadline_s,
            patience_s=patience_s,
        )
        self._hears: list[RequestCall] = [self]
        self._results: dict[str, R] = {}
        self._spoken = spoken
        self._speakers: dict[str, StreamingCall] = {}
        self._rejected: Reject | None = None
        self._closed: Callable[[], None] | None = None
        self._subcontracts: dict[str, tuple[str, float]] = {}
        self._todo: deque[Effect] = deque()
        self._busy = False
        self._bucket: Bucket | None = None
        self._when_s: float | None = None

    async def run(self, *, closed: Callable[[], None] | None = None) -> Deal[R]:
        """Delegate the job, and return the deal. Raises the errors that `negotiate` documents.

        Args:
            closed: Called when bidding closes.
        """
        self._closed = closed
        port, machine = self._port, self._machine
        hops, cause = self._cause
        try:
            message = call(serialize(self._job), self._terms, self._reply_name)
            route = port.route_of_calls(self._job, message, Award, hops)
            self._tick_at(machine.next_deadline())
            port.ask(route, message, self, self.timeout_s, cause)
            ended = await self._ended
            winners = tuple(map(self._winner, ended.winners))
            self._note_end(ended, winners)
        finally:
            if machine.phase != "bidding":  # a cancelled or unsent call does not show that bidders are silent
                self._audience.missed(self._expected - machine.answered)
            if machine.phase != "ended":  # it was cancelled here, or the call could not be sent
                self.happened(Withdrawn())
            self._tick_at(None)
            self._let_go()
            self._hears.clear()  # breaks the reference cycle to self, so no garbage collection is needed
        if ended.error is not None:
            why = self._port.bus.subjects.command(f"why {job_id(self.key)}")
            ended.error.add_note(f"to see why: {why}")
            raise ended.error
        return Deal(
            job=job_id(self.key),
            winners=winners,
            bidders=len(machine.answered),
            refusals=machine.refusals,
            failures=machine.failures,
        )

    def _let_go(self) -> None:
        """Stop waiting for replies, except for the chunks of a winner that has started to stream its result."""
        bus = self._port.bus
        speaks = {self._speakers.get(name) for name in self._machine.done}
        for heard in self._hears:
            if isinstance(heard, StreamingCall) and heard in speaks:
                continue
            if heard is not self and not heard.over:
                bus.lookout.leave(heard)
            if isinstance(heard, StreamingCall):
                heard.end()
            bus.calls.remove(heard)
        for name in self._machine.accepted:
            bus.shared(JobRecords).end(name, self)

    @property
    def buyer(self) -> str:
        """The buyer's name."""
        return self._port.source

    def spoken_by(self, winner: str) -> StreamingCall:
        """Return the call that receives a winner's streaming result."""
        return self._speakers[winner]

    def _winner(self, ranked: Ranked) -> Winner[R]:
        name = ranked.bid.bidder
        by, payment = self._subcontracts.get(name, (name, ranked.payment))
        return Winner(
            agent=name,
            by=by,
            bid=ranked.bid.bid,
            price=ranked.price,
            payment=min(payment, ranked.payment),
            result=self._results[name],
        )

    @property
    def key(self) -> JobKey:
        """The key of the job. Its sequence number is valid once the call for proposals has been sent."""
        return self._port.source, self._port.bus.epoch, self.sequence

    def _note(self, what: str, names: tuple[str, ...], values: tuple[object, ...]) -> None:
        port = self._port
        port.bus.shared(JobRecords).decisions.note(self._log, self.key, port.source, what, names, values)

    def _note_end(self, ended: Ended, winners: tuple[Winner[R], ...]) -> None:
        machine, name, value = self._machine, self._name, self._terms.value
        for bidder, why in machine.failures.items():
            self._rate(bidder, why)
        if ended.error is not None:
            self._note_failed(ended.error)
            return
        for winner in winners:
            by = winner.by if winner.by != winner.agent else None
            facts = (name, value, winner.agent, by, winner.price, winner.payment)
            speaker = self._speakers.get(winner.agent)
            if speaker is None:
                self._rate(winner.agent, None)
                self._note("done", _DONE, facts)
            else:
                speaker.future.add_done_callback(partial(self._note_spoken, speaker, facts))

    def _note_spoken(self, speaker: StreamingCall, facts: tuple[object, ...], over: asyncio.Future[Any]) -> None:
        """Record the outcome of a streaming result, which is known only when the stream ends."""
        error = speaker.reading.error if isinstance(speaker.reading, _StreamedResult) else None
        if over.cancelled():
            self._note_failed("the buyer stopped reading before the reply ended")
            return
        self._rate(speaker.of, error)
        if error is None:
            self._note("done", _DONE, facts)
        else:
            self._note_failed(error, more=1)

    def _note_failed(self, why: object, more: int = 0) -> None:
        machine = self._machine
        facts = (self._name, self._terms.value, len(machine.refusals), len(machine.failures) + more, why)
        self._note("not done", _NOT_DONE, facts)

    def _rate(self, bidder: str, error: AgentBusError | None) -> None:
        """Report to the watcher whether a bidder completed the job that it won."""
        watcher = self._port.bus.watcher
        if watcher is not None and not isinstance(error, Busy):  # a timely `Busy` is not a fault
            watcher.saw(bidder, KEPT if error is None else BROKEN)

    # -- incoming messages -----------------------------------------------------------------------------------------

    def heard(self, winner: str) -> None:
        """Record a message from a winner, which shows that the winner is still working."""
        self.happened(Heard(winner))

    def happened(self, event: Event) -> None:
        """Pass an event to the state machine, and carry out the effects."""
        machine, todo = self._machine, self._todo
        effects = machine.handle(event, self._time())
        if effects:
            todo.extend(effects)
        if todo and not self._busy:  # on re-entry, the outer call runs the new effects in order
            self._busy = True
            while todo:
                self._carry_out(todo.popleft())
            self._busy = False
            self._tick_at(self._next())
            if self._closed is not None and machine.phase != "bidding":
                self._closed()
                self._closed = None

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        """Handle a bid or a refusal."""
        if source not in self._audience.known:
            try:
                check_name(source, "agent")
            except SubjectError:
                return
            self._audience.heard(source)
        if kind == PROPOSAL:
            try:
                bid = bid_of(source, payload)
            except DecodeError as error:
                self.happened(Declined(source, SchemaMismatch(f"the bid can't be read: {error}")))
            else:
                self.happened(Proposed(bid))
        elif kind == FAILURE_TYPE:
            self.happened(Declined(source, as_error(payload)))
        else:
            self.happened(Declined(source, SchemaMismatch(f"the bid can't be read: a {kind} is not a bid")))

    def performed(self, bidder: str, kind: str, payload: bytes) -> None:
        """Handle a winner's reply."""
        if kind == FAILURE_TYPE:
            self.happened(Fell(bidder, as_error(payload)))
            return
        try:
            if kind == SUBCONTRACTED:
                kind, payload = self._subcontracted(bidder, payload)
            self._results[bidder] = parse_reply(self._reply, self._reply_name, kind, payload)
        except (SchemaMismatch, InvalidBid) as error:
            self.happened(Fell(bidder, error))
        else:
            self.happened(Performed(bidder))

    def spoke(self, bidder: str, kind: str | None, said: bytes | AgentBusError | None) -> None:
        """Handle the first chunk of a winner's streaming result, or the end of the stream if `kind` is None.

        After the first chunk, the winner cannot be replaced.
        """
        if isinstance(said, AgentBusError):
            self.happened(Fell(bidder, said))
            return
        if kind == LARGE_TYPE and (arrivals := self._port.bus.arrivals) is not None:
            arrivals.resolve(said or b"", partial(self.spoke, bidder))
            return
        try:
            self._results[bidder] = parse_reply(self._reply, self._reply_name, kind or "", said or b"")
        except SchemaMismatch as error:
            self.happened(Fell(bidder, error))
        else:
            self.happened(Performed(bidder))

    def refused(self, error: AgentBusError) -> None:
        """Handle an error reply from a plain NATS client."""
        self.happened(Declined("", error))

    def nobody(self, note: str = "") -> None:
        """Handle the broker's report that no agent bids for this type."""
        self.happened(Nobody())

    def _subcontracted(self, bidder: str, payload: bytes) -> tuple[str, bytes]:
        """Record the name and payment of a subcontractor, and return the type and bytes of its result.

        Raises `SchemaMismatch` or `InvalidBid`.
        """
        try:
            told = Subcontracted.FromString(payload)
            by = check_name(told.by, "agent")
        except (DecodeError, SubjectError) as error:
            raise SchemaMismatch(f"not a {SUBCONTRACTED}: {error}") from None
        if wrong := invalid("the payment to", told.payment, None, bidder):
            raise wrong
        self._subcontracts[bidder] = by, told.payment
        return told.type, told.result

    def expire(self) -> None:
        """Handle a deadline of the state machine, and check whether the winners are alive."""
        self._bucket = self._when_s = None
        if self._machine.doing:
            lives = _audience(self._port, self._name, self._peers, self._port.bus.loop.time()).lives
            for name in sorted(self._machine.doing & self._lives.keys()):
                if lives.get(name) != self._lives[name]:
                    self.happened(Lost(name))
        self.happened(Tick())
        self._tick_at(self._next())

    def _next(self) -> float | None:
        """Return the time of the next wake-up."""
        when_s = self._machine.next_deadline()
        if when_s is None or not self._lives or self._lives.keys().isdisjoint(self._machine.doing):
            return when_s
        return min(when_s, self._port.bus.loop.time() + LOOK_S)

    # -- outgoing messages -----------------------------------------------------------------------------------------

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case Accept():
                self._award(effect)
            case Reject():
                self._rejected = effect
            case Cancel(bidder):
                self._tell(self._port.bus.subjects.agent(bidder, CANCELLATION), Cancellation(call=self.sequence))
            case Ended():
                if not self._ended.done():
                    self._ended.set_result(effect)
                if self._rejected is not None:  # sent after the result, to share a write with the next message
                    self._port.bus.hold()
                    subject = self._port.bus.subjects.closed(self._name)
                    self._tell(subject, rejection(self.sequence, self._rejected.price))

    def _award(self, effect: Accept) -> None:
        port = self._port
        hops, cause = self._cause
        called, before = job_id(self.key), cause if isinstance(cause, Cause) else NO_CAUSE
        cause = Cause(called, before.first or called, before.budget, before.trace)
        bid = effect.ranked.bid
        bidder = bid.bidder
        self._note("awarded", _AWARDED, (bidder, bid.bid, effect.ranked.price, round(effect.timeout_s, 3)))
        message = award(self.sequence, effect.ranked)
        what, timeout_s, asking = f"{self._name} to {bidder!r}", effect.timeout_s, TIMED
        port.bus.shared(JobRecords).begin(bidder, self)
        if self._spoken is None:
            heard: RequestCall = _AwardCall(self, self.future, bidder, what, timeout_s)
        else:
            idle_s, timeout_s = self._spoken
            reading = _StreamedResult(self, bidder)
            heard = StreamingCall(port, reading, what, of=bidder, idle_s=idle_s, timeout_s=timeout_s)
            self._speakers[bidder] = heard
            asking = IN_TIME if timeout_s < inf else IN_PARTS
        heard.port = port
        self._hears.append(heard)
        try:
            route = port.route_to(message, self._reply, bidder, hops, asking)
            port.ask(route, message, heard, timeout_s, cause)
        except AgentBusError as error:
            self.happened(Fell(bidder, error))

    def _tell(self, subject: str, message: Message) -> None:
        hops, cause = self._cause
        with suppress(AgentBusError):  # best effort: otherwise the bid expires
            self._port.put(subject, message, hops, cause)

    def _tick_at(self, when_s: float | None) -> None:
        """Schedule a wake-up at or before `when_s`. After an early wake-up, `expire` schedules the next one."""
        if self._when_s is not None and when_s is not None and self._when_s <= when_s:
            return
        if self._bucket is not None:
            self._bucket.pop(self, None)
        self._when_s = when_s
        self._bucket = self._port.bus.deadlines.add(self, when_s) if when_s is not None else None


class _AwardCall(RequestCall):
    """The pending request that carries an award. It passes the winner's reply to the `Delegation`."""

    __slots__ = ("_bidder", "_delegation")

    def __init__(
        self, delegation: Delegation[Any], future: asyncio.Future[Any], bidder: str, what: str, timeout_s: float
    ) -> None:
        super().__init__(future, what, timeout_s)
        self.of = bidder
        self._delegation = delegation
        self._bidder = bidder

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        self.over = True
        self._delegation.performed(self._bidder, kind, payload)

    def fail(self, error: AgentBusError) -> None:
        self.over = True
        self._delegation.happened(Fell(self._bidder, error))


class _StreamedResult(ChunkQueue):
    """Buffers a winner's streaming result, and reports the first chunk, which settles who has the job.

    Attributes:
        error: The error that ended the stream, if any.
    """

    __slots__ = ("_bidder", "_delegation", "error")

    def __init__(self, delegation: Delegation[Any], bidder: str) -> None:
        super().__init__(delegation.future.get_loop())
        self._delegation: Delegation[Any] | None = delegation
        self._bidder = bidder
        self.error: AgentBusError | None = None

    def put(self, item: Item) -> None:
        super().put(item)
        if isinstance(item[2], AgentBusError):
            self.error = item[2]
        delegation, self._delegation = self._delegation, None
        if delegation is not None:
            delegation.spoke(self._bidder, item[1], item[2])


def _audience(port: Port, name: str, peers: PeerView, now: float) -> KnownBidders:
    audiences = port.bus.shared(JobRecords).audiences
    audience = audiences.get(name)
    if audience is None:
        audience = audiences[name] = KnownBidders()
    if not now - audience.looked_s < LOOK_S:
        alive = peers.alive()
        if alive is audience.seen and isinstance(alive, tuple):  # the view returns the same tuple until a peer changes
            audience.looked_s = now
        else:
            audience.seen = alive
            audience.look({peer.id.name: peer.id.epoch for peer in alive if name in peer.answers}, now)
    return audience
