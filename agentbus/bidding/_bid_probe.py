"""A call for proposals that only finds out whether certain workers would bid. See `_offer_window`."""

from __future__ import annotations

from ..errors import AgentBusError
from ..messaging._bus import Bus
from ..messaging._requests._pending_calls import RequestCall
from ._codec import PROPOSAL
from ._terms import key_of

PROBE_S = 3.0
"""Seconds for which a probe waits for silent workers."""


class BidProbe(RequestCall):
    """Its future is done when one of the workers has bid, or all have refused. `has_bid` holds the outcome."""

    def __init__(self, bus: Bus, what: str, workers: frozenset[str]) -> None:
        super().__init__(bus.loop.create_future(), what, PROBE_S)
        self.has_bid = False
        self._calls = bus.calls
        self._awaited = set(workers)

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        worker = key_of(source, self._calls.sender_epoch)
        if worker in self._awaited:
            self._awaited.remove(worker)
            self.has_bid |= kind == PROPOSAL
            if self.has_bid or not self._awaited:
                self.future.cancel()

    def fail(self, error: AgentBusError) -> None:
        self.future.cancel()
