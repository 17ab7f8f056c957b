"""One round of a federation: whose updates it waits for, and when it is over. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ._model import COUNTED, LATE


class Terms(NamedTuple):
    """When a round ends.

    Attributes:
        enough: how many updates are enough; None: all.
        grace_s: seconds that the others still have then.
        deadline_s: seconds that it takes at most.
    """

    enough: int | None
    grace_s: float
    deadline_s: float


class Round:
    """The learners of a round, and what became of each.

    It is over when each has an outcome, `grace_s` after `enough` have answered, or at the deadline.

    Args:
        names: the learners. Nobody joins later.
        terms: when it ends.
        now: the time of a clock that only goes forward, in seconds.
    """

    def __init__(self, names: Iterable[str], terms: Terms, now: float) -> None:
        self._outcomes: dict[str, str] = dict.fromkeys(sorted(names), "")
        self._enough = len(self._outcomes) if terms.enough is None else terms.enough
        self._grace_s = terms.grace_s
        self.ends_s = now + terms.deadline_s
        """When it is over at the latest."""

    @property
    def outcomes(self) -> Mapping[str, str]:
        """What became of each learner, by name; empty if that is open."""
        return self._outcomes

    def hear(self, name: str, outcome: str, now: float) -> bool:
        """What became of a learner. Returns False if that was known, or the round is over: then it does not count."""
        if self._outcomes.get(name) != "" or now >= self.ends_s:
            return False
        self._outcomes[name] = outcome
        if outcome == COUNTED and sum(each == COUNTED for each in self._outcomes.values()) == self._enough:
            self.ends_s = min(self.ends_s, now + self._grace_s)
        return True

    def over(self, now: float) -> bool:
        """Whether nothing is waited for any more."""
        return now >= self.ends_s or all(self._outcomes.values())

    def close(self) -> None:
        """Ends it: what has not come is late."""
        self._outcomes = {name: outcome or LATE for name, outcome in self._outcomes.items()}
