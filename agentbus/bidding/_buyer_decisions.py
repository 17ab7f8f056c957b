"""Records a buyer's decisions about one job for ``agentbus why``, and reports the winners' outcomes to the watcher."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from ..errors import AgentBusError, Busy
from ..limits import BROKEN, KEPT
from ..messaging._bus import Bus
from ..messaging._ports._reply_stream_reader import StreamingCall
from ._award_replies import ResultStream
from ._awarded_jobs import Winner
from ._contract_net import Accept, Negotiation
from ._decision_history import DecisionHistory, JobKey
from ._terms import name_of

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


@dataclass(slots=True)
class BuyerDecisions:
    """Writes the entries of one job into the node's `DecisionHistory`. `value` is the most that the buyer pays."""

    bus: Bus
    history: DecisionHistory
    log: FilteringBoundLogger
    machine: Negotiation
    key: JobKey
    type_name: str
    value: float | None
    waited_s: float

    def awarded(self, award: Accept) -> None:
        bid, price = award.ranked
        facts = (name_of(bid.bidder), bid.bid, price, round(award.timeout_s, 3))
        self._record("awarded", ("to", "bid", "price", "within_s"), facts)

    def set_aside(self, what: str, bidder: str, node: str | None, reason: str) -> None:
        """Record that a bid was discarded or ranked last."""
        self._record(what, ("bidder", "on", "reason"), (name_of(bidder), node or None, reason))

    def ended(self, error: AgentBusError | None, winners: Iterable[tuple[Winner[Any], StreamingCall | None]]) -> None:
        """Record the outcome of the job. The outcome of a streaming result is recorded when its stream ends."""
        for bidder, failure in self.machine.failures.items():
            self._rate(name_of(bidder), failure)
        if error is not None:
            self._not_done(error)
        for winner, stream in winners:
            if stream is None:
                self._done(winner)
            else:
                stream.future.add_done_callback(partial(self._stream_ended, winner, stream))

    def _stream_ended(self, winner: Winner[Any], stream: StreamingCall, future: asyncio.Future[Any]) -> None:
        if future.cancelled():
            self._not_done("the buyer stopped reading before the reply ended")
        elif isinstance(stream.reading, ResultStream) and (error := stream.reading.error) is not None:
            self._rate(winner.agent, error)
            self._not_done(error, failed_streams=1)
        else:
            self._done(winner)

    def _done(self, winner: Winner[Any]) -> None:
        self._rate(winner.agent, None)
        facts = (self.type_name, self.value, winner.agent, winner.price, winner.payment)
        names = ("type", "value", "winner", "price", "payment", "waited_s")
        self._record("done", names, (*facts, round(self.waited_s, 4)))

    def _not_done(self, reason: object, failed_streams: int = 0) -> None:
        failed = len(self.machine.failures) + failed_streams
        facts = (self.type_name, self.value, len(self.machine.refusals), failed, reason)
        self._record("not done", ("type", "value", "refused", "failed", "reason"), facts)

    def _record(self, what: str, names: tuple[str, ...], facts: tuple[object, ...]) -> None:
        self.history.note(self.log, self.key, self.key[0], what, names, facts)

    def _rate(self, bidder: str, error: AgentBusError | None) -> None:
        """Report to the watcher whether a bidder completed the job that it won."""
        if self.bus.watcher is not None and not isinstance(error, Busy):  # a timely `Busy` is not a fault
            self.bus.watcher.saw(bidder, KEPT if error is None else BROKEN)
