"""The buyer's side of the contract net protocol. `Negotiation` decides, and this module does its I/O.

Messages are handled directly in the transport's callback, so each step of the protocol takes one loop iteration. The
award directly follows the last bid. The rejection is sent when the buyer's task resumes after the result.

A bidder is identified by its key (see `_weighted_negotiation`). Its award, its cancellation and the checks whether it
is alive go to the inbox of its node. Bidders of earlier releases do not name their node, and are addressed by name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, cast

from google.protobuf.message import DecodeError, Message

from .._support._subjects import check_length, check_name
from ..errors import AgentBusError, InvalidBid, Refused, SchemaMismatch, SubjectError
from ..messaging._encoding._serialization import (
    FAILURE_TYPE,
    LARGE_TYPE,
    NO_CAUSE,
    Cause,
    RequestOptions,
    as_error,
    full_name,
    serialize,
)
from ..messaging._ports._port_base import with_room
from ..messaging._ports._port_requests import TIMED, RequestRoute
from ..messaging._ports._reply_stream_reader import IN_PARTS, IN_TIME, StreamingCall
from ..messaging._ports._sending_port import Port
from ..messaging._requests._heartbeat_monitor import SILENCE_S
from ..messaging._requests._pending_calls import RequestCall, parse_reply
from ..messaging._requests._quarantine import is_quarantined, quarantine_error
from ..peers import PeerId
from ._award_replies import AwardCall, ResultStream
from ._awarded_jobs import Deal, Winner
from ._buyer_decisions import BuyerDecisions
from ._codec import (
    CANCELLATION,
    PROPOSAL,
    REFERRAL,
    SUBCONTRACTED,
    Award,
    Cancellation,
    Referral,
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
    Lost,
    Nobody,
    Performed,
    Reject,
    Terms,
    Tick,
    WinnerActive,
    WinnerFailed,
    Withdrawn,
    invalid,
)
from ._decision_history import JobKey, job_id
from ._job_records import LOOK_S, WINDOW_S, JobRecords
from ._weighted_negotiation import QUARANTINED, WeightedNegotiation, key_of, name_of, peer_of

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

    from ..messaging._requests._deadline_queue import Bucket
    from ..peers import PeerView
    from ._award_rules import AwardRule, Ranked

R = TypeVar("R", bound=Message)

CALLS_PER_FRAME = 16
"""The maximum number of calls for proposals in one frame. If the calls for all open jobs were sent in one frame, the
buyer would be idle while the bidders work, and the bidders would be idle while the buyer works."""


class _SentAward(NamedTuple):
    """An award that was sent. `inbox` is empty if the winner is addressed by name."""

    call: RequestCall
    inbox: str
    sent_s: float
    accepted: Accept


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
        window_s, deadline_s, patience_s: See `Negotiation`. If `patience_s` is infinite, a winner is replaced only if
            it fails, or sends no heartbeat for `SILENCE_S`.
        cause: The length and the last message of the chain that caused the job.
        stream_timeouts: For a streaming result, the timeout between chunks and the total timeout. Otherwise None.
        spoken: The released name of `stream_timeouts`.
        limit: See `WeightedNegotiation`.
    """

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
        stream_timeouts: tuple[float, float] | None = None,
        spoken: tuple[float, float] | None = None,
        limit: float | None = None,
    ) -> None:
        loop = port.bus.loop
        self._time = loop.time
        now = loop.time()
        name = full_name(job)
        self._ended: asyncio.Future[Ended] = loop.create_future()
        super().__init__(cast("asyncio.Future[Any]", self._ended), f"{name} to any bidder", deadline_s)
        self._port = port
        self._records = port.bus.shared(JobRecords)
        self._job = job
        self._name = name
        self._reply = reply
        self._reply_name = full_name(reply)
        self._terms = terms
        self._log = log
        self._cause = cause
        self._peers = peers
        self._audience = self._records.audience(name, peers, now)
        self._lives = self._audience.lives
        self._expected = self._awaited()
        self._patient = patience_s == inf
        self._checked_s = now
        self._machine = WeightedNegotiation(
            rule,
            value=terms.value,
            expected=self._expected,
            now=now,
            window_s=window_s,
            deadline_s=deadline_s,
            patience_s=SILENCE_S if self._patient else patience_s,
        )
        self._machine.limit = limit
        self._nodes: dict[str, str] = {}
        self._awards: dict[str, _SentAward] = {}
        self._epochs: dict[str, int] = {}  # the epoch from which each result came
        self._last_message_s: dict[str, float] = {}  # the last message of each winner since the last wake-up
        self._results: dict[str, R] = {}
        self._stream_timeouts = stream_timeouts or spoken
        self._streams: dict[str, StreamingCall] = {}
        self._rejected: Reject | None = None
        self._closed: Callable[[], None] | None = None
        self._subcontracts: dict[str, tuple[PeerId, float]] = {}
        self._todo: list[Effect] = []
        self._busy = False
        self._bucket: Bucket | None = None
        self._when_s: float | None = None

    def _awaited(self) -> frozenset[str]:
        """Return the bidders that bidding waits for."""
        bus, known = self._port.bus, self._audience.expected()
        # The buyer's copies bid only for a job that it subcontracts.
        silent: list[str] = []
        if (buyer := self._port.source) in self._audience.names:
            own = key_of(buyer, bus.epoch) if self._terms.again else f"{buyer}@"
            silent += (key for key in known if key.startswith(own))
        if bus.standings is not None:
            silent += filter(self._is_quarantined, known)
        return known.difference(silent) if silent else known

    def _is_quarantined(self, bidder: str) -> bool:
        standings = self._port.bus.standings
        return standings is not None and is_quarantined(standings, peer_of(bidder))

    def _competes(self, bidder: str) -> bool | None:
        """See `WeightedNegotiation.competes`."""
        bus = self._port.bus
        weight = 1.0 if bus.standings is None else bus.standings.weight(peer_of(bidder))
        if weight >= 1:
            return True
        if self._is_quarantined(bidder):
            self._set_aside("discarded", bidder, QUARANTINED)
            return None
        if self._records.rng.random() < weight:
            return True
        self._set_aside("ranked last", bidder, f"it is not fully trusted, and competes for {weight:.0%} of jobs")
        return False

    async def run(self, *, closed: Callable[[], None] | None = None) -> Deal[R]:
        """Delegate the job, and return the deal. Raises the errors that `negotiate` documents.

        Args:
            closed: Called when bidding closes.
        """
        self._closed = closed
        port, machine = self._port, self._machine
        hops, cause = self._cause
        if port.bus.standings is not None:
            machine.competes = self._competes
        outcomes = port.bus.calls.outcomes.of("", self._name)
        try:
            message = call(serialize(self._job), self._terms, self._reply_name)
            route = port.route_of_calls(self._job, message, Award, hops)
            self._tick_at(self._next())
            port.ask(route, message, self, self.timeout_s, cause)
            self._audience.sample(self.sequence, self._time(), machine.window_s)
            if len(route.lane.payloads) >= CALLS_PER_FRAME:
                port.bus.end_turn()
            ended = await self._ended
            winners = tuple(map(self._winner, ended.winners))
            streams = [self._streams.get(ranked.bid.bidder) for ranked in ended.winners]
            self._decisions().ended(ended.error, zip(winners, streams, strict=True))
            outcomes.count(ended.error, port.source, name_of(next(iter(machine.accepted), "")))
        except BaseException as error:
            outcomes.count(error, port.source)
            raise
        finally:
            if machine.phase != "bidding":  # a cancelled or unsent call does not show that bidders are silent
                self._audience.missed(self._expected - machine.answered)
            if machine.phase != "ended":  # it was cancelled here, or the call could not be sent
                self.handle(Withdrawn())
            self._reject()
            self._tick_at(None)
            self._let_go()
            self._awards.clear()  # breaks the reference cycles to self, so no garbage collection is needed
            machine.competes = None
        if ended.error is not None:
            why = self._port.bus.subjects.command(f"why {job_id(self.key)}")
            ended.error.add_note(f"to see why: {why}")
            raise ended.error
        refusals, failures = machine.named()
        return Deal(
            job=job_id(self.key),
            winners=winners,
            bidders=len(machine.answered),
            refusals=refusals,
            failures=failures,
        )

    def _let_go(self) -> None:
        """Stop waiting for replies, except for the chunks of a winner that has started to stream its result."""
        bus = self._port.bus
        streaming_calls = {self._streams.get(name) for name in self._machine.done}
        bus.calls.remove(self)
        for award_call, *_ in self._awards.values():
            if isinstance(award_call, StreamingCall) and award_call in streaming_calls:
                continue
            if not award_call.over:
                bus.heartbeats.leave(award_call)
            if isinstance(award_call, StreamingCall):
                award_call.end()
            bus.calls.remove(award_call)
        for name in self._machine.accepted:
            self._records.end(name, self)

    @property
    def buyer(self) -> str:
        """The buyer's name."""
        return self._port.source

    @property
    def above_limit(self) -> dict[str, float]:
        """The bids that `limit` has excluded, by the bidder's key, best first."""
        return {bidder: bid.bid for bidder, bid, _ in self._machine.above_limit}

    def stream_of(self, winner: str) -> StreamingCall:
        """Return the call that receives the streaming result of the winner with this name."""
        return next(self._streams[key] for key in self._machine.done if name_of(key) == winner)

    def _winner(self, ranked: Ranked) -> Winner[R]:
        key = ranked.bid.bidder
        name = name_of(key)
        by, payment = self._subcontracts.get(key) or (PeerId(name, self._epochs[key]), ranked.payment)
        return Winner(
            agent=name,
            by=by.name,
            bid=ranked.bid.bid,
            price=ranked.price,
            payment=min(payment, ranked.payment),
            result=self._results[key],
            peer=by,
        )

    @property
    def key(self) -> JobKey:
        """The key of the job. Its sequence number is valid once the call for proposals has been sent."""
        return self._port.source, self._port.bus.epoch, self.sequence

    def _decisions(self) -> BuyerDecisions:
        bus, history = self._port.bus, self._records.decisions
        return BuyerDecisions(bus, history, self._log, self._machine, self.key, self._name, self._terms.value)

    def _set_aside(self, what: str, bidder: str, reason: str) -> None:
        self._decisions().set_aside(what, bidder, self._nodes.get(bidder), reason)

    # -- incoming messages -----------------------------------------------------------------------------------------

    def heard(self, winner: str) -> None:
        """Record a message from a winner, which shows that the winner is still working.

        A message only postpones the winner's replacement, so the state machine needs it only at the next wake-up.
        """
        self._last_message_s[winner] = self._time()

    def handle(self, event: Event) -> None:
        """Pass an event to the state machine, and carry out the effects."""
        self._apply(self._machine.handle(event, self._time()))

    def _apply(self, effects: list[Effect]) -> None:
        todo = self._todo
        todo += effects
        if todo and not self._busy:  # on re-entry, the outer call runs the new effects in order
            self._busy = True
            while todo:
                self._carry_out(todo.pop(0))
            self._busy = False
            self._tick_at(self._next())
            if self._closed is not None and self._machine.phase != "bidding":
                self._closed()
                self._closed = None

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        """Handle a bid or a refusal."""
        bus = self._port.bus
        key = key_of(source, bus.calls.sender_epoch)
        now = self._time()
        if not self._audience.replied(source, key, self.sequence, now):
            return
        if bus.standings is not None and self._is_quarantined(key):
            self._set_aside("discarded", key, QUARANTINED)
            self.handle(Declined(key, Refused(QUARANTINED)))
        elif kind == PROPOSAL:
            try:
                bid, node = bid_of(source, payload)
            except DecodeError as error:
                self.handle(Declined(key, SchemaMismatch(f"the bid can't be read: {error}")))
            else:
                self._nodes.setdefault(key, node)
                if effects := self._machine.propose(key, bid, now):
                    self._apply(effects)
        elif kind == FAILURE_TYPE:
            self.handle(Declined(key, as_error(payload)))
        else:
            self.handle(Declined(key, SchemaMismatch(f"the bid can't be read: a {kind} is not a bid")))

    def replied(self, bidder: str, *, arriving: bool) -> None:
        """Record which copy has sent the reply that is being handled. An award to a name may reach any copy."""
        if bidder not in self._awards:  # the job has ended
            return
        if not arriving:
            self._epochs[bidder] = self._port.bus.calls.sender_epoch
        else:  # a large reply was fetched after its frame had been handled
            responders = self._awards[bidder].call.responders or {}
            self._epochs[bidder] = next((epoch for _, epoch in responders), peer_of(bidder).epoch)

    def performed(self, bidder: str, kind: str, payload: bytes) -> None:
        """Handle a winner's reply."""
        if kind == FAILURE_TYPE:
            self.failed(bidder, as_error(payload))
            return
        if kind == REFERRAL:
            self._refer(bidder, payload)
            return
        try:
            if kind == SUBCONTRACTED:
                kind, payload = self._subcontracted(bidder, payload)
            self._results[bidder] = parse_reply(self._reply, self._reply_name, kind, payload)
        except (SchemaMismatch, InvalidBid) as error:
            self.handle(WinnerFailed(bidder, error))
        else:
            self.handle(Performed(bidder))

    def failed(self, bidder: str, error: AgentBusError) -> None:
        """Handle the failure of a winner."""
        if bidder in self._machine.doing and self._is_quarantined(bidder):
            self._set_aside("discarded", bidder, "it was quarantined before it finished the job")
        self.handle(WinnerFailed(bidder, error))

    def first_chunk(self, bidder: str, kind: str | None, chunk: bytes | AgentBusError | None) -> None:
        """Handle the first chunk of a winner's streaming result, or the end of the stream if `kind` is None.

        After the first chunk, the winner cannot be replaced.
        """
        if isinstance(chunk, AgentBusError):
            self.failed(bidder, chunk)
            return
        if kind == REFERRAL:
            self._refer(bidder, chunk or b"")
            return
        if kind == LARGE_TYPE and (arrivals := self._port.bus.arrivals) is not None:
            arrivals.resolve(chunk or b"", partial(self.first_chunk, bidder))
            return
        try:
            self._results[bidder] = parse_reply(self._reply, self._reply_name, kind or "", chunk or b"")
        except SchemaMismatch as error:
            self.handle(WinnerFailed(bidder, error))
        else:
            self.handle(Performed(bidder))

    def refused(self, error: AgentBusError) -> None:
        """Handle an error reply from a plain NATS client."""
        self.handle(Declined("", error))

    def nobody(self, note: str = "") -> None:
        """Handle the broker's report that no agent bids for this type."""
        self.handle(Nobody(hint=note))

    def _refer(self, bidder: str, payload: bytes) -> None:
        """Handle a busy winner's referral to other bidders."""
        try:
            referral = Referral.FromString(payload)
        except DecodeError as error:
            self.failed(bidder, SchemaMismatch(f"not a {REFERRAL}: {error}"))
            return
        if bidder in self._machine.doing:
            self._port.bus.calls.remove(self._awards.pop(bidder).call)
            self._records.end(bidder, self)
            self._apply(self._machine.refer(bidder, referral.bidders, referral.price, self._time()))

    def _subcontracted(self, bidder: str, payload: bytes) -> tuple[str, bytes]:
        """Record the name and payment of a subcontractor, and return the type and bytes of its result.

        Raises `SchemaMismatch` or `InvalidBid`.
        """
        try:
            subcontracted = Subcontracted.FromString(payload)
            subcontractor = check_name(subcontracted.by, "agent")
        except (DecodeError, SubjectError) as error:
            raise SchemaMismatch(f"not a {SUBCONTRACTED}: {error}") from None
        if wrong := invalid("the payment to", subcontracted.payment, None, name_of(bidder)):
            raise wrong
        self._subcontracts[bidder] = PeerId(subcontractor, subcontracted.by_epoch), subcontracted.payment
        return subcontracted.type, subcontracted.result

    def expire(self) -> None:
        """Handle a deadline of the state machine, and check whether the winners are alive."""
        self._bucket = self._when_s = None
        if self._machine.doing:
            now = self._time()
            lives = self._records.audience(self._name, self._peers, now).lives
            for bidder in tuple(self._machine.doing):
                if bidder in self._lives and bidder not in lives and self._is_silent(bidder, now):
                    self.handle(Lost(bidder))
                elif bidder in self._machine.doing:
                    self._check(bidder, now)
            self._checked_s = now
        while self._last_message_s:
            winner, last_message_s = self._last_message_s.popitem()
            self._machine.handle(WinnerActive(winner), last_message_s)
        now = self._time()
        self._machine.extend(now, partial(self._audience.is_behind, self.sequence))
        self._apply(self._machine.handle(Tick(), now))
        self._tick_at(self._next())

    def _is_silent(self, bidder: str, now: float) -> bool:
        """Return whether a winner has sent no heartbeat for `SILENCE_S`.

        The peer view holds only the newest process of a node name, so it can drop a winner that is still working.
        """
        sent = self._awards[bidder]
        last_s = max((each.heartbeat_s for each in (sent.call.responders or {}).values()), default=sent.sent_s)
        return now - last_s >= SILENCE_S

    def _check(self, bidder: str, now: float) -> None:
        """Check the standing and the heartbeats of a winner that is working."""
        bus = self._port.bus
        award_call, inbox, sent_s, _ = self._awards[bidder]
        if self._is_quarantined(bidder):
            self._cancel(bidder)
            award_call.fail(quarantine_error(name_of(bidder)))
            return
        was_denied: Callable[[str], bool] | None = getattr(bus.transport, "was_denied", None)
        if inbox and award_call.responders is None and was_denied is not None and was_denied(inbox):
            self._award_by_name(bidder)
            return
        if self._patient:
            blind = not bus.transport.connected or now - max(self._checked_s, sent_s) > 2 * LOOK_S
            has_heartbeat = any(each.heartbeat_s >= self._checked_s for each in (award_call.responders or {}).values())
            if (
                blind or has_heartbeat or award_call.arriving
            ):  # silence does not count while this node is disconnected or blocked
                self.heard(bidder)
        if inbox and award_call.responders is None and not award_call.arriving and now - sent_s >= SILENCE_S:
            # The winner has sent no heartbeat yet. Monitor its node, because a ping to its name may reach another copy.
            peer = peer_of(bidder)
            bus.heartbeats.meet(award_call, peer.name, peer.epoch, inbox, sent_s)

    def _award_by_name(self, bidder: str) -> None:
        """Repeat an award that the broker has rejected. Permissions for earlier releases allow only names."""
        bus, sent = self._port.bus, self._awards[bidder]
        records = self._records
        if not records.awards_by_name:
            records.awards_by_name = True
            self._log.warning(
                "this node may not send awards to the bidders' nodes, so an award can reach another copy of a bidder",
                remedy=f"allow this node to publish to {bus.subjects.realm}.in.>",
            )
        if isinstance(sent.call, StreamingCall):
            sent.call.end()
        bus.calls.remove(sent.call)
        records.end(bidder, self)
        self._award(sent.accepted)

    def _next(self) -> float | None:
        """Return the time of the next wake-up. Most jobs end before the first one, and thus need only one timer."""
        when_s = self._machine.next_deadline()
        return None if when_s is None else min(when_s, self._time() + LOOK_S)

    # -- outgoing messages -----------------------------------------------------------------------------------------

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case Accept():
                self._award(effect)
            case Reject():
                self._rejected = effect
            case Cancel(bidder):
                self._cancel(bidder)
            case Ended():
                if not self._ended.done():
                    self._ended.set_result(effect)

    def _reject(self) -> None:
        """Send the rejection, if there are losing bidders.

        It waits for the end of the loop iteration, and so do the calls for proposals that follow it. If several results
        arrive together, every bidder then receives one frame of rejections and one frame of new calls.
        """
        if self._rejected is not None:
            bus = self._port.bus
            bus.hold()
            self._send(bus.subjects.closed(self._name), rejection(self.sequence, self._rejected.price))

    def _award(self, effect: Accept) -> None:
        port = self._port
        _, cause = self._cause
        called, before = job_id(self.key), cause if isinstance(cause, Cause) else NO_CAUSE
        cause = Cause(
            called, before.first or called, before.budget, before.trace, user=before.user, scoped_ids=before.scoped_ids
        )
        bid = effect.ranked.bid
        bidder, name = bid.bidder, name_of(bid.bidder)
        try:
            inbox = self._inbox_of(bidder)
        except AgentBusError as error:
            self.failed(bidder, error)
            return
        self._decisions().awarded(effect)
        message = award(self.sequence, effect.ranked, name, patient=self._patient)
        if bidder in self._machine.referred:
            message.referred = True
        elif not self._terms.again:
            message.referable = self._machine.may_refer(bidder)
        what, timeout_s, asking = f"{self._name} to {name!r}", effect.timeout_s, TIMED
        self._records.begin(bidder, self)
        if self._stream_timeouts is None:
            award_call: RequestCall = AwardCall(self, self.future, bidder, what, timeout_s)
        else:
            idle_s, timeout_s = self._stream_timeouts
            reading = ResultStream(self, port.bus.loop, bidder)
            award_call = StreamingCall(port, reading, what, of=name, idle_s=idle_s, timeout_s=timeout_s)
            self._streams[bidder] = award_call
            asking = IN_TIME if timeout_s < inf else IN_PARTS
        award_call.port = port
        self._awards[bidder] = _SentAward(award_call, inbox, self._time(), effect)
        try:
            port.ask(self._route(message, name, inbox, asking), message, award_call, timeout_s, cause)
        except AgentBusError as error:
            self.handle(WinnerFailed(bidder, error))

    def _route(self, message: Award, name: str, inbox: str, asking: RequestOptions) -> RequestRoute[Message]:
        """Return the cached route of the awards to a bidder."""
        port, hops = self._port, self._cause[0]
        reply = cast("type[Message]", self._reply)
        if not inbox:
            return port.route_to(message, reply, name, hops, asking)
        key = (Award, reply, f"{name} {inbox}", hops, asking)
        route = port.routes.get(key)
        if route is None:
            port.routes = with_room(port.routes)
            route = port.route(inbox, message, reply, hops, alone=False, to=name, asking=asking)
            port.routes[key] = route
        return route

    def _inbox_of(self, bidder: str) -> str:
        """Return the inbox for a bidder's award, or an empty string if the award must go to the bidder's name.

        Raises an `AgentBusError` if the node's name is invalid, or the bidder was quarantined after bidding closed.
        """
        if self._is_quarantined(bidder):
            raise Refused(QUARANTINED)
        node = "" if self._records.awards_by_name else self._nodes[bidder]
        return node and check_length(self._port.bus.heartbeats.where(node, peer_of(bidder).epoch))

    def _cancel(self, bidder: str) -> None:
        name, sent = name_of(bidder), self._awards.get(bidder)
        if sent is None:
            return
        message = Cancellation(call=self.sequence, agent=name)
        if sent.inbox:
            self._send(sent.inbox, message)
        elif not any(name_of(other) == name for other in self._awards if other != bidder):
            # Otherwise the message could reach the wrong copy, and `_let_go` cancels the handler instead.
            self._send(self._port.bus.subjects.agent(name, CANCELLATION), message)

    def _send(self, subject: str, message: Message) -> None:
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

    # -- released names --------------------------------------------------------------------------------------------

    happened, spoken_by = handle, stream_of

    def spoke(self, bidder: str, kind: str | None, said: bytes | AgentBusError | None) -> None:
        self.first_chunk(bidder, kind, said)
