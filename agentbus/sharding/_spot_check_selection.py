"""Chooses the segments of other workers that a worker checks, at random, after they are committed. Pure.

Invariants: a worker draws for a segment once when it sees it, and again each `recheck_s` while the segment counts and
is not verified. It checks a segment once, or again if the check had no result. It accuses the author of a wrong segment
again each `recheck_s`, until the segment is void, its author quarantined, or the segment verified by others.

Drawn segments take turns by author, so that an author who commits a lot does not hide the others. Of each author the
newest and the oldest segment are checked in turn: the newest, so that a lie is found soon however many checks wait, and
the oldest, so that the verified part grows without a gap. An author that was found wrong comes last.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..peers import PeerId
from ._config import ShardConfig
from ._model import Finding

Key = tuple[int, int]
"""Shard, and number of a segment in its log."""


@dataclass(slots=True)
class Pending:
    """A segment that is not verified yet."""

    author: PeerId
    due_s: float
    finding: Finding | None = None


class Checks:
    """The checks of one worker.

    Args:
        config: the settings.
        draw: returns a random number, uniform in [0, 1).
    """

    def __init__(self, config: ShardConfig, draw: Callable[[], float]) -> None:
        self._config = config
        self._draw = draw
        self._pending: dict[Key, Pending] = {}
        self._queues: dict[PeerId, dict[Key, None]] = {}  # whose turn is next comes first
        self._newest = True

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def waiting(self) -> int:
        """The number of drawn checks that wait."""
        return sum(len(queue) for queue in self._queues.values())

    def seen(self, key: Key, author: PeerId, now: float) -> None:
        """Adds another worker's segment."""
        self._pending.setdefault(key, Pending(author, now))

    def settle(self, needed: Callable[[Key], bool], others: int, now: float) -> list[Key]:
        """Draws for the segments that are due.

        Args:
            needed: whether a segment still counts and is not verified.
            others: the number of workers without the author, this one included.
            now: seconds.

        Returns:
            Wrong segments whose authors are to be accused again.
        """
        accuse: list[Key] = []
        probability = self._config.draw_probability(others)
        for key, pending in list(self._pending.items()):
            if now < pending.due_s:
                continue
            if not needed(key) or pending.finding is Finding.DENIED:
                self.forget(key)
                continue
            pending.due_s = now + self._config.recheck_s
            if pending.finding is Finding.CONFIRMED:
                accuse.append(key)
            elif self._draw() < probability:
                self._queues.setdefault(pending.author, {})[key] = None
        for _ in range(self.waiting - self._config.max_checks):
            longest = max(self._queues, key=lambda author: len(self._queues[author]))
            self._take(longest, newest=False)
        return accuse

    def next(self) -> Key | None:
        """The segment to check now."""
        if not self._queues:
            return None
        wrong = {pending.author for pending in self._pending.values() if pending.finding is Finding.CONFIRMED}
        author = next((author for author in self._queues if author not in wrong), next(iter(self._queues)))
        self._newest = not self._newest
        key = self._take(author, newest=not self._newest)
        if author in self._queues:
            self._queues[author] = self._queues.pop(author)  # behind the others
        return key

    def found(self, key: Key, finding: Finding) -> None:
        """Notes a check's result. `CONFIRMED` means that the segment is wrong; after `UNKNOWN` it may be drawn
        again."""
        pending = self._pending.get(key)
        if pending is not None and finding is not Finding.UNKNOWN:
            pending.finding = finding

    def forget(self, key: Key) -> None:
        """Removes a segment that does not count any more."""
        pending = self._pending.pop(key, None)
        queue = self._queues.get(pending.author) if pending else None
        if pending is not None and queue is not None:
            queue.pop(key, None)
            if not queue:
                del self._queues[pending.author]

    def _take(self, author: PeerId, *, newest: bool) -> Key:
        queue = self._queues[author]
        key = next(reversed(queue)) if newest else next(iter(queue))
        del queue[key]
        if not queue:
            del self._queues[author]
        return key
