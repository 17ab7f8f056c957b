"""The time that a suspected node has to refute (Lifeguard, section IV.B, dynamic suspicion timeouts)."""

from __future__ import annotations

from collections.abc import Iterable
from math import ceil, log, log10


def scale(members: int) -> float:
    """How timeouts grow with the number of members: ``max(1, log10(n))``."""
    return max(1.0, log10(max(1, members)))


def retransmissions(factor: int, members: int) -> int:
    """Return how often a node forwards an update: ``lambda * ceil(log10(n + 1))``."""
    return factor * ceil(log10(members + 1))


class Suspicion:
    """The timeout of one suspicion.

    The timeout shrinks from `longest_s` to `shortest_s` as further nodes confirm the suspicion: ``max(min, max - (max -
    min) * log(C + 1) / log(K + 1))``. C is the number of accusers after the first, and K is the number of confirmations
    that gives the minimum.

    Args:
        began: The start time of the suspicion.
        shortest_s, longest_s: The bounds of the timeout in seconds.
        enough: K. With 0, the minimum timeout applies from the start.
        accusers: The initial accusers.

    Attributes:
        deadline: The time at which the node is declared failed.
        accusers: All nodes that have accused the node.
    """

    __slots__ = ("_enough", "_longest_s", "_shortest_s", "accusers", "began", "deadline")

    def __init__(
        self, began: float, *, shortest_s: float, longest_s: float, enough: int, accusers: Iterable[str]
    ) -> None:
        self.began = began
        self._shortest_s = shortest_s
        self._longest_s = longest_s
        self._enough = enough
        self.accusers = set(accusers)
        self._settle()

    @property
    def settled(self) -> bool:
        """Whether further accusers make no difference."""
        return len(self.accusers) > self._enough

    def confirm(self, accusers: Iterable[str]) -> bool:
        """Add accusers, and return whether any were new. Confirmations beyond K are ignored."""
        if self.settled:
            return False
        before = len(self.accusers)
        self.accusers.update(accusers)
        if len(self.accusers) == before:
            return False
        self._settle()
        return True

    def postpone(self, seconds: float) -> None:
        """Extend the deadline by a time in which this node could not have received a refutation."""
        self.began += seconds
        self._settle()

    def _settle(self) -> None:
        timeout = self._shortest_s
        if self._enough:
            confirmations = max(0, len(self.accusers) - 1)
            share = log(confirmations + 1) / log(self._enough + 1)
            timeout = max(timeout, self._longest_s - (self._longest_s - self._shortest_s) * share)
        self.deadline = self.began + timeout
