"""The records of a node about jobs, kept for as long as it runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ._decision_history import Decisions

if TYPE_CHECKING:
    from ..messaging._bus import Bus
    from ._buyer import Delegation
    from ._known_bidders import Audience

WINDOW_S = 0.5
"""The default for the longest time for bids, seconds. The buyer waits for so long if no bidder is known."""


class JobRecords:
    """One node's: ``bus.shared(JobRecords)``.

    Attributes:
        decisions: the decisions of its agents, as buyers and as bidders.
        audiences: the known bidders, by the type of the jobs.
        at_work: the jobs under way, by winner. Change it by `begin` and `end`.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.decisions = Decisions(bus.clock_us)
        self.audiences: dict[str, Audience] = {}
        self.at_work: dict[str, list[Delegation[Any]]] = {}

    def begin(self, winner: str, delegation: Delegation[Any]) -> None:
        """A winner has got a job of this node."""
        self.at_work.setdefault(winner, []).append(delegation)
        self._bus.on_answer = self.heard

    def end(self, winner: str, delegation: Delegation[Any]) -> None:
        """The winner's work is over."""
        jobs = self.at_work.get(winner, [])
        if delegation in jobs:
            jobs.remove(delegation)
        if not jobs:
            self.at_work.pop(winner, None)
        if not self.at_work:
            self._bus.on_answer = None

    def heard(self, sender: str, buyer: str = "") -> None:
        """A message has come from an agent to a buyer, or an answer to its node. If the agent has a job of it, it is at
        work."""
        for delegation in tuple(self.at_work.get(sender, ())):
            if buyer in ("", delegation.buyer):
                delegation.heard(sender)
