"""The state that a node keeps about jobs: past decisions, known bidders and jobs in progress."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ._decision_history import Decisions

if TYPE_CHECKING:
    from ..messaging._bus import Bus
    from ._buyer import Delegation
    from ._known_bidders import Audience

WINDOW_S = 0.5
"""The default bid window in seconds. A buyer that knows no bidders waits for the whole window."""


class JobRecords:
    """The job state that all agents of a node share. Get it with ``bus.shared(JobRecords)``.

    Attributes:
        decisions: The decisions of the node's buyers and bidders.
        audiences: The known bidders, by job type.
        at_work: The jobs in progress, by winner. Change it only with `begin` and `end`.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.decisions = Decisions(bus.clock_us)
        self.audiences: dict[str, Audience] = {}
        self.at_work: dict[str, list[Delegation[Any]]] = {}

    def begin(self, winner: str, delegation: Delegation[Any]) -> None:
        """Record that a winner has started a job of one of this node's buyers."""
        self.at_work.setdefault(winner, []).append(delegation)
        self._bus.on_answer = self.heard

    def end(self, winner: str, delegation: Delegation[Any]) -> None:
        """Record that a winner has stopped working on a job."""
        jobs = self.at_work.get(winner, [])
        if delegation in jobs:
            jobs.remove(delegation)
        if not jobs:
            self.at_work.pop(winner, None)
        if not self.at_work:
            self._bus.on_answer = None

    def heard(self, sender: str, buyer: str = "") -> None:
        """Treat a message from `sender` as progress on the jobs that it is doing for `buyer`.

        An empty `buyer` stands for all buyers of this node.
        """
        for delegation in tuple(self.at_work.get(sender, ())):
            if buyer in ("", delegation.buyer):
                delegation.heard(sender)
