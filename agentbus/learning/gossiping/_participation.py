"""Find the gossip learners whose data the final model may not reflect. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping

from .._model import Done

_CONSEQUENCE = "so the model may not reflect their data. Check their logs and their connections."
LEAST_WEIGHT = 2 / 3
"""A learner is reported if its shares had less than this fraction of the weight that timely shares would have had."""


class Participation:
    """Records when and how much this learner, and each learner that it has expected a share from, has counted."""

    def __init__(self, me: str, rounds: int) -> None:
        self._me = me
        self._rounds = rounds
        self._observed = 0  # the last round that this learner has run itself
        self._last_counted = {me: 0}
        self._expected = Counter[str]()  # the number of rounds in which each learner should have counted
        self._weight = defaultdict[str, float](float)  # the rounds in which it has; a late share adds a fraction

    def record(self, done: Done, ages: Mapping[str, int], distant: Collection[str]) -> None:
        """Record the result of a round, and the `age` of each received share. See `warnings` for `distant`."""
        if self._observed:  # This learner's own data is missing from the rounds that it has skipped.
            self._expected[self._me] += done.number - self._observed - 1
        self._observed = done.number
        for name in done.left_out:
            self._last_counted.setdefault(name, 0)
        for name in done.counted:
            self._last_counted[name] = done.number
            self._weight[name] += 1 / ages.get(name, 1)
        self._expected.update(name for name in self._last_counted if name not in distant)

    def warnings(self, distant: Collection[str]) -> Iterator[tuple[str, list[str]]]:
        """Yield each warning and its learners. `distant` peers are online, but send their shares to other learners."""
        names = sorted(self._last_counted)
        if never := [name for name in names if not self._last_counted[name]]:
            yield f"Some learners were never counted in this learner's rounds, {_CONSEQUENCE}", never
        if early := [name for name in names if name not in distant and self._counted_only_early(name)]:
            yield f"Some learners were counted only in the first half of the rounds, {_CONSEQUENCE}", early
        others = [name for name in names if name not in {*never, *early, *distant}]
        if weak := [name for name in others if self._weight[name] < LEAST_WEIGHT * self._expected[name]]:
            yield f"Some learners were often late or absent, {_CONSEQUENCE}", weak

    def _counted_only_early(self, name: str) -> bool:
        # A learner that has skipped to the final model does not know which peers counted in the skipped rounds.
        rounds = self._rounds if name == self._me else self._observed
        return 0 < self._last_counted[name] <= rounds / 2
