"""Computes the current price of a waiting job when its buyer asks for a quote."""

from __future__ import annotations

from collections.abc import Callable

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import PolicySpec
from ...agents._bidding_policies import Decision
from ...bidding._codec import DecodedCall, JobInquiry, JobQuote, WorkerReport
from ...bidding._decision_history import JobKey
from ...bidding._strategies import adaptive
from ...bidding._terms import key_of
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from ._job_holder import JobHolder
from ._open_bids import OpenBid, OpenBids


class Quoter:
    """Makes the quotes of one behavior. `consider` returns the agent's decision about a job, without its backlog."""

    def __init__(
        self,
        host: AgentView,
        spec: PolicySpec,
        holder: JobHolder,
        bids: OpenBids,
        consider: Callable[[DecodedCall], Decision],
    ) -> None:
        self._host = host
        self._type = full_name(spec.type)
        self._policy = host.policy_of(spec)
        self._holder = holder
        self._bids = bids
        self._consider = consider

    def inquired(self, key: JobKey, inquiry: JobInquiry) -> bool:
        """Answer an inquiry, and return whether it is about this behavior's type. Raises `SchemaMismatch`."""
        if inquiry.type != self._type:
            return False
        inbox = self._host.port.bus.heartbeats.where(inquiry.node, key[1])
        if (held := self._holder.workload.waiting.get(key)) is not None:
            quote = self._holder.quote_held(held)
        elif (known := self._bids.by_job.get(key)) is not None:
            call = DecodedCall(known.job, known.terms, waited=True, price=inquiry.price)
            quote = self._holder.quote_new(self._bid(key, call, known.expires_s, known.cause), inbox)
        else:
            quote = self._holder.quote_new(None, inbox)
            quote.unknown = True
        self._send(inbox, key, quote)
        return True

    def offered(self, inbound: Inbound, index: int, key: JobKey, call: DecodedCall) -> None:
        """Answer an inquiry that carries the job, if it is addressed to this agent."""
        frame = inbound.frame
        if key_of(self._host.name, self._host.epoch) in call.only:
            expires_s = inbound.received_s + (frame.deadlines_ms[index] / 1000 if frame.deadlines_ms else 0.0)
            bid = self._bid(key, call, expires_s, frame.cause(index).message if frame.causes else "")
            self._send(inbound.inbox, key, self._holder.quote_new(bid, inbound.inbox))

    def _bid(self, key: JobKey, call: DecodedCall, expires_s: float, cause: str) -> OpenBid | None:
        """Store and return the bid for a move, or return None if the agent refuses."""
        cost, _, weight, amount, _ = self._consider(call)
        if amount is None or weight is None:
            return None
        earlier = self._bids.by_job.get(key)
        if earlier is not None and cost <= earlier.own_cost:
            amount = min(amount, earlier.bid)
        if self._policy.strategy is adaptive and cost < call.price:  # A newcomer has not learned the price yet.
            amount = min(amount, call.price)
        now = self._host.port.bus.loop.time()
        bid = OpenBid(call.job, call.terms, cost, cost, amount, weight, now, expires_s, -1, cause)
        self._bids.put(key, bid if earlier is None else earlier._replace(quote=bid))
        return bid

    def _send(self, inbox: str, key: JobKey, quote: JobQuote) -> None:
        quote.call = key[2]
        self._host.port.bus.hold()
        self._holder.report(inbox, WorkerReport(quotes=[quote]))
