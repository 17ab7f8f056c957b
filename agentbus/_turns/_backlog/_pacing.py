"""Keeps a backlog from starting faster than the limit of its method lets turns pass. Does no I/O.

A turn that waits for a limit occupies a slot at first, and is then parked and replayed. Without pacing, a backlog would
keep all slots busy with that, and urgent turns would wait for a slot. So only a few turns of each rank approach the
limit at a time. The limit's keeper chooses among them, and the other turns stay queued.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable
from math import ceil
from typing import TYPE_CHECKING

from ..._support._line import Line, Rank

if TYPE_CHECKING:
    from .._limits._model import LimitTerms

AHEAD_S = 0.5
"""The turns of one rank that approach a limit can use its rate for this long."""
MIN_TURNS = 4


def turns_ahead(limits: Iterable[LimitTerms]) -> int:
    """Return how many turns of one rank may approach these limits at once. There must be at least one limit."""
    counts: list[int] = []
    for terms in limits:
        counts += (ceil(AHEAD_S * rate / terms.period_s) for rate in (terms.rate, terms.tenant_rate) if rate)
        counts += filter(None, (terms.running, terms.tenant_running))
    return max(MIN_TURNS, min(counts))


class StartPacing:
    """Counts the turns that have not passed the limit, and blocks their ranks in the line of queued turns.

    Args:
        most: See `turns_ahead`.
        is_limit_busy: Returns whether work waits for a limit on this host. Slow middleware alone must block nothing.
    """

    def __init__(self, line: Line[int], most: int, is_limit_busy: Callable[[], bool]) -> None:
        self._line = line
        self._most = most
        self._is_limit_busy = is_limit_busy
        self._local: dict[Hashable, Rank] = {}  # the turns in this host's slots, by sequence number
        self._parked: dict[Hashable, Rank] = {}  # the turns that any host has parked at the limit, by key
        self._counts: Counter[Rank] = Counter()  # of both

    @property
    def parked_count(self) -> int:
        return len(self._parked)

    @property
    def has_local_turns(self) -> bool:
        return bool(self._local)

    @property
    def is_congested(self) -> bool:
        """Whether some rank may have enough turns on their way."""
        return self._is_too_many(len(self._local) + len(self._parked))

    def _is_too_many(self, count: int) -> bool:
        return count >= self._most and (bool(self._parked) or self._is_limit_busy())

    def blocks(self, rank: Rank, *, must_progress: bool) -> bool:
        """Return whether turns of this rank must stay queued, and block the rank until one of its turns has passed.

        Args:
            must_progress: Whether the host has stopped fetching, so that woken turns arrive only after another start.
        """
        if not self._is_too_many(self._counts[rank]) or (must_progress and not self._local):
            return False
        self._line.block(rank)
        return True

    def unblock_all(self) -> None:
        """Let `blocks` decide again."""
        for rank in self._counts:
            self._line.unblock(rank)

    def set_local(self, sequence: int, rank: Rank | None) -> None:
        """Note that a turn approaches the limit in a slot of this host, or with None that it has passed."""
        self._set(self._local, sequence, rank)

    def set_parked(self, key: str, rank: Rank | None) -> None:
        """Note that a turn is parked at the limit, or with None that it is not."""
        self._set(self._parked, key, rank)

    def keep_only(self, sequences: Collection[int]) -> None:
        """Forget the local turns that have left their slots without passing the limit."""
        for sequence in [each for each in self._local if each not in sequences]:
            self._set(self._local, sequence, None)

    def _set(self, turns: dict[Hashable, Rank], turn: Hashable, rank: Rank | None) -> None:
        if (before := turns.pop(turn, None)) is not None:
            self._counts[before] -= 1
            if not self._counts[before]:
                del self._counts[before]
            self._line.unblock(before)
        if rank is not None:
            turns[turn] = rank
            self._counts[rank] += 1
