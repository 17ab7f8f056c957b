"""Decides to which buyer an idle worker offers its free handlers. No I/O.

If all buyers learned of a free handler at once, each of them would move a job to it. The buyers therefore take turns,
and the handler is reserved for one buyer for as long as a move takes.
"""

from __future__ import annotations

from dataclasses import dataclass

DEMAND_VALID_S = 2.0
"""Seconds after which a buyer is forgotten, unless it repeats its announcement."""
RESERVED_S = 0.01
"""A reservation lasts for this time plus four round trips, and at most `DEMAND_VALID_S`."""
MAX_BUYERS = 1024


@dataclass(slots=True)
class _BuyerDemand:
    until_s: float
    reserved_s: float
    round_trip_s: float
    notified: bool = False


class WaitingBuyers:
    """The buyers that have waiting jobs, by the inbox of their node.

    Attributes:
        reserved_until_s: The end of the current reservation.
    """

    def __init__(self) -> None:
        self.demands: dict[str, _BuyerDemand] = {}
        self.reserved_until_s = 0.0
        self._reserved_for = ""

    def announce(self, buyer: str, round_trip_s: float, now: float) -> None:
        """Record that a buyer has waiting jobs."""
        if buyer in self.demands or len(self.demands) < MAX_BUYERS:
            reserved_s = min(DEMAND_VALID_S, RESERVED_S + 4 * max(0.0, round_trip_s))
            self.demands[buyer] = _BuyerDemand(now + DEMAND_VALID_S, reserved_s, max(0.0, round_trip_s))

    def round_trip_s(self, buyer: str) -> float:
        """Return the round trip that a buyer has announced, or 0."""
        demand = self.demands.get(buyer)
        return 0.0 if demand is None else demand.round_trip_s

    def withdraw(self, buyer: str) -> None:
        """Record that a buyer has no waiting jobs."""
        self.demands.pop(buyer, None)
        self.release(buyer)

    def release(self, buyer: str) -> None:
        """End a buyer's reservation."""
        if buyer == self._reserved_for:
            self.reserved_until_s = 0.0

    def handler_freed(self) -> None:
        """Give every buyer another turn."""
        for demand in self.demands.values():
            demand.notified = False

    def reserve(self, buyer: str, now: float) -> bool:
        """Reserve the free handlers for a buyer, and return whether that was possible."""
        demand = self.demands.get(buyer)
        if now >= self.reserved_until_s:
            self._reserved_for = buyer
            self.reserved_until_s = now + (RESERVED_S if demand is None else demand.reserved_s)
        if demand is not None:
            demand.notified = buyer == self._reserved_for
        return buyer == self._reserved_for

    def next_turn(self, now: float) -> str | None:
        """Return the buyer that has waited longest for a notice, if there is one."""
        self.demands = {buyer: demand for buyer, demand in self.demands.items() if demand.until_s > now}
        return next((buyer for buyer, demand in self.demands.items() if not demand.notified), None)

    def end_turn(self, buyer: str) -> None:
        """Move a notified buyer to the end of the line."""
        self.demands[buyer] = self.demands.pop(buyer)
