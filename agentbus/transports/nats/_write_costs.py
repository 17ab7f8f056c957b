"""Estimates from measured times how many writes make an atomic batch worthwhile. This module does no I/O.

A server that syncs each write spends one sync on a single message, and four syncs and some file operations on a batch
of any size. The break-even point is about 5 writes on a slow disk, about 30 on a fast one, and far higher on a server
that does not sync. Neither the disk nor the sync setting can be queried, so both kinds of writes are timed.

A kind that is not in use cannot be timed, and its estimate could stay wrong forever. Each estimate therefore expires
after a multiple of the time that its renewal costs.
"""

from __future__ import annotations

from collections import deque
from math import ceil, inf
from statistics import median_low

from ..._concurrency._backoff import backoff_s

NEVER = 1 << 30
"""The value of `WriteCosts.fewest` while no group pays."""
BATCH_SYNCS = 4
"""The number of syncs for an atomic batch."""
BATCH_FILES_S = 0.001
"""The assumed time for the temporary files of a batch, until a batch has been timed."""
MARGIN = 1.25
"""The factor by which a group must be faster, because its writes also wait for each other."""
SAMPLES = 5
RENEWAL = 50
"""An estimate is used for this many times the duration of its renewal."""
LONGEST_PAUSE_S = 64.0


class WriteCosts:
    """The measured costs of writes to one stream. The weight of a write is the number of syncs that it needs alone.

    Attributes:
        single_s: The seconds that the server needs for each unit of weight without a group.
        group_s: The seconds from a group's first message to its acknowledgement.
        fewest: The lowest total weight for which a group is faster.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all measurements. No group is sent until single writes have been timed again."""
        self.single_s = 0.0
        self.group_s = 0.0
        self.fewest = NEVER
        self._singles: deque[float] = deque(maxlen=SAMPLES)
        self._groups: deque[float] = deque(maxlen=SAMPLES)
        self._round_trip_s = inf
        self._single_timed_s = -inf
        self._group_timed_s = -inf
        self._refusals = 0
        self._resume_s = -inf

    @property
    def batches_are_slow(self) -> bool:
        """Whether two single writes in a row take less time than a batch, which is false for a distant server."""
        return self._round_trip_s < (BATCH_SYNCS - 2) * min(self.single_s, self.group_s / BATCH_SYNCS) + BATCH_FILES_S

    def time_singles(self, now: float, took_s: float, weight: int, round_trip_s: float) -> None:
        """Record the time of a single write. `weight` includes the unanswered writes that were sent before it."""
        self._round_trip_s = min(self._round_trip_s, round_trip_s)
        self._singles.append(max(took_s - self._round_trip_s, 1e-6) / weight)
        self._single_timed_s = now
        if now - self._group_timed_s > RENEWAL * self.group_s:
            self._groups.clear()
        self._estimate()
        if now < self._resume_s:
            self.fewest = NEVER

    def time_group(self, now: float, took_s: float | None, weight: int) -> None:
        """Record a stored group. `took_s` is None if the group has waited behind other writes."""
        self._refusals = max(0, self._refusals - 1)
        if took_s is not None:
            self._groups.append(took_s)
            self._group_timed_s = now
        self._estimate()
        single_s = min(self.single_s, self.group_s / BATCH_SYNCS)  # A higher estimate stems from a busy moment.
        if now - self._single_timed_s > RENEWAL * max(weight * single_s, self.group_s):
            self._singles = deque([self.single_s], maxlen=SAMPLES)
            self.fewest = NEVER  # until the next single write has been timed

    def refuse_group(self, now: float) -> None:
        """Suspend groups, because one was refused. Repeated refusals thus take a shrinking share of the time."""
        self._resume_s = now + backoff_s(self._refusals, 2 * self.group_s, LONGEST_PAUSE_S)
        self._refusals += 1
        self.fewest = NEVER

    def _estimate(self) -> None:
        if len(self._singles) < 2:  # One sample may be an accident.
            return
        self.single_s = median_low(self._singles)
        assumed_s = BATCH_SYNCS * self.single_s + BATCH_FILES_S + self._round_trip_s
        self.group_s = median_low(self._groups) if self._groups else assumed_s
        self.fewest = max(BATCH_SYNCS + 1, ceil(MARGIN * self.group_s / self.single_s))
