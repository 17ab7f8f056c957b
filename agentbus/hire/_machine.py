"""Decides which provider runs which chunk, and which results are believed. Pure.

A result is *checked* when two providers agree on it. A provider whose result differs from a checked result is a cheat.
Its other results are then withdrawn, so a chunk that seemed done may have to run again.

Reference: D. Anderson, "BOINC: A Platform for Volunteer Computing" (2020), adaptive replication.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass, field

TRUSTED = 10
"""The number of correct results after which only a sample of a provider's results is checked."""
LEAST_SHARE = 1 / 20
STRAGGLER = 3.0
"""A run that takes this many times the median is overdue. Its chunk gets a spare copy when no new chunk is waiting."""
MIN_STRAGGLER_S = 1.0
"""Shorter runs are never repeated, because ordinary jitter would make the buyer pay twice."""
MAX_AHEAD = 8
"""The most results of a provider that may wait for their check. A cheat that skips the work is faster than the honest
providers, and would otherwise be paid for the whole job before it is caught."""
STRIKES = 3
"""The failures in a row after which a provider gets no new chunks, and the most attempts of a provider at one chunk."""


@dataclass(slots=True)
class ChunkProgress[V: Hashable]:
    """The progress of one chunk.

    Attributes:
        results: The result of each provider that is not known to cheat.
        running: The providers that run the chunk, and whether each of these runs is overdue.
        spare: The provider that is running the spare copy, if any.
        failures: The number of failed runs of each provider.
        check: Whether two providers must agree.
        witnesses: The providers that agree on the result. It is empty while the result is unchecked.
    """

    results: dict[str, V] = field(default_factory=dict[str, V])
    running: dict[str, bool] = field(default_factory=dict[str, bool])
    failures: Counter[str] = field(default_factory=Counter[str])
    spare: str | None = None
    check: bool = False
    witnesses: set[str] = field(default_factory=set[str])

    @property
    def done(self) -> bool:
        return bool(self.witnesses) or (not self.check and len(self.results) == 1)

    @property
    def result(self) -> V:
        return self.results[next(iter(self.witnesses or self.results))]

    @property
    def wanted(self) -> int:
        """The number of further results that the chunk needs, if they all agree."""
        return 0 if self.done else 2 if self.check and not self.results else 1

    @property
    def needs_run(self) -> bool:
        return len(self.running) < self.wanted

    @property
    def needs_spare(self) -> bool:
        has_spare = self.spare is not None and len(self.running) > self.wanted
        return not has_spare and sum(not overdue for overdue in self.running.values()) < self.wanted


class CheckedJob[V: Hashable]:
    """The state of a job. A provider runs one chunk at a time.

    Args:
        size: The number of chunks.
        prices: The price of a chunk at each provider.
        limit: The most to spend.
        record: The number of right results of each provider. It is updated.
        adaptive: Whether trusted providers are checked only by samples.
        random: Returns a number from 0 to 1 that providers cannot predict.

    Attributes:
        active: The providers that may get work.
        pending: The chunks that were started and are not done, in order.
        spent: The price of all results and of all runs that are under way.
        runs: The number of results.
    """

    def __init__(
        self,
        size: int,
        prices: Mapping[str, int],
        limit: int,
        record: MutableMapping[str, int],
        *,
        adaptive: bool,
        random: Callable[[], float],
    ) -> None:
        self.chunks = [ChunkProgress[V]() for _ in range(size)]
        self.active = dict.fromkeys(prices)
        self.cheats: list[str] = []
        self.pending: dict[int, None] = {}
        self.spent = self.runs = 0
        self._prices = dict(prices)
        self._limit = limit
        self._record = record
        self._adaptive = adaptive
        self._random = random
        self._started = 0
        self._busy: dict[str, tuple[int, float]] = {}
        self._streaks: dict[str, list[int]] = {name: [] for name in prices}  # the chunks that it failed in a row
        self._absent: set[str] = set()
        self._dear: set[str] = set()  # the late providers whose price is above the average
        self._sampled: set[str] = set()  # the providers whose current run was chosen for a check
        self._durations: list[float] = []

    @property
    def done(self) -> bool:
        return self._started == len(self.chunks) and not self.pending

    def join(self, provider: str, price: int, *, late: bool = False) -> None:
        """Add a provider that is idle and not a cheat. A `late` provider was not there when the limit was chosen."""
        self._dear.discard(provider)
        if late and price * len(self.active) > sum(self._prices[name] for name in self.active):
            self._dear.add(provider)
        self.active[provider] = None
        self._prices[provider] = price
        self._streaks[provider] = []

    def restore(self, runs: Iterable[tuple[int, str, V, bool, float]], spent: int) -> None:
        """Replay earlier attempts. A run is a chunk's index, the provider, its result, `checks`, and the seconds."""
        record, self._record = self._record, dict[str, int]()  # The record may already count these results.
        for index, provider, result, check, duration_s in runs:
            self.pending |= dict.fromkeys(range(self._started, index + 1))
            self._started = max(self._started, index + 1)
            self._add_result(index, provider, result, duration_s, check=check)
        # The record may be older than these results, but 0 means that another job has caught the provider.
        suspects = {name for name, right in record.items() if not right or right + self._record.get(name, 0) < TRUSTED}
        for index, chunk in enumerate(self.chunks):
            if not suspects.isdisjoint(chunk.results):
                chunk.check = True
                self._update(index)
        for provider, right in self._record.items():
            if provider not in record or provider in self.cheats:
                record[provider] = right
        self._record, self.spent = record, spent

    def assign(self, provider: str, now: float) -> int | None:
        """Start a run at a provider, and return the chunk's index. Returns None if there is no work for it."""
        if provider in self._busy or not self.affordable(provider):
            return None
        index = self.work_for(provider)
        if index is None:
            return None
        if index == self._started:
            self._started += 1
            self.pending[index] = None
        chunk, right = self.chunks[index], self._record.get(provider, 0)
        if not chunk.needs_run:
            chunk.spare = provider
        if not self._adaptive or right < TRUSTED or self._random() < max(LEAST_SHARE, 2 / right):
            self._sampled.add(provider)
            # A spare copy is checked only if it delivers. Otherwise the job would have to wait for it.
            chunk.check = chunk.check or chunk.spare != provider
        chunk.running[provider] = False
        self._busy[provider] = index, now
        self.spent += self._prices[provider]
        return index

    def checks(self, provider: str) -> bool:
        """Whether the result of a provider's current run needs a second provider."""
        return provider in self._sampled or self.chunks[self._busy[provider][0]].check

    def affordable(self, provider: str) -> bool:
        """Whether the limit allows another run at a provider."""
        return self.spent + self._prices[provider] <= self._limit

    def work_for(self, provider: str) -> int | None:
        """Return the chunk that a provider should run next, if the limit allows."""
        for index in self._candidates(provider):
            if self._may_run(provider, index) and self._preferred(provider, index):
                return index
        return None

    def _candidates(self, provider: str) -> Iterator[int]:
        yield from (index for index in self.pending if self.chunks[index].needs_run)
        if self._started == len(self.chunks):
            yield from (index for index in self.pending if self.chunks[index].needs_spare)
        elif sum(provider in self.chunks[index].results for index in self.pending) < MAX_AHEAD:
            yield self._started

    def _may_run(self, provider: str, index: int) -> bool:
        chunk, streak = self.chunks[index], self._streaks[provider]
        if provider not in self.active or provider in chunk.results or provider in chunk.running:
            return False
        return chunk.failures[provider] < STRIKES and (len(set(streak)) < STRIKES or index in streak)

    def _preferred(self, provider: str, index: int) -> bool:
        """Whether no better provider could run the chunk. Providers that have failed it come last. A provider that is
        too expensive for the whole job is used only if cheaper ones cannot help.
        """

        def rank(name: str) -> tuple[int, int]:
            return self.chunks[index].failures[name], self._prices[name] if self._too_expensive(name) else 0

        own = rank(provider)
        return own == (0, 0) or not any(
            rank(other) < own and self._may_run(other, index) and not self._overdue(other) for other in self.active
        )

    def _too_expensive(self, provider: str) -> bool:
        price = self._prices[provider]
        if provider in self._dear:  # It must not use up a limit that is enough without it.
            remaining = len(self.chunks) - self._started + len(self.pending)
            if self.spent + 2 * remaining * price > self._limit:
                return True
        return price * len(self.chunks) > self._limit

    def _overdue(self, provider: str) -> bool:
        late = provider in self._busy and self.chunks[self._busy[provider][0]].running[provider]
        return late or provider in self._absent

    def hopeless(self) -> int | None:
        """Return a chunk that no remaining provider can complete, or None."""
        if not self.active:
            return next(iter(self.pending), self._started)
        for index in self.pending:
            if not self.chunks[index].running and not any(self._could_run(name, index) for name in self.active):
                return index
        return None

    def _could_run(self, provider: str, index: int) -> bool:
        chunk = self.chunks[index]
        return provider not in chunk.results and chunk.failures[provider] < STRIKES

    def tick(self, now: float) -> float | None:
        """Mark the runs that take too long, and return when the next run will."""
        if not self._durations:
            return None
        allowed_s = max(MIN_STRAGGLER_S, STRAGGLER * self._durations[len(self._durations) // 2])
        for provider, (index, began) in self._busy.items():
            if now >= began + allowed_s:
                self.chunks[index].running[provider] = True
        return min((began + allowed_s for _, began in self._busy.values() if now < began + allowed_s), default=None)

    def interrupted(self, provider: str) -> None:
        """End a run that a restart or a lost connection has ended. It counts against neither provider nor chunk."""
        self._end_run(provider)
        self.spent -= self._prices[provider]
        self._absent.add(provider)

    def failed(self, provider: str, *, final: bool = False) -> int:
        """End a run without a result, and return the provider's failures in a row. `final` excludes the provider."""
        index, _ = self._end_run(provider)
        self.spent -= self._prices[provider]
        self.chunks[index].failures[provider] += 1
        self._streaks[provider].append(index)
        if final:
            self.active.pop(provider, None)
        self._drop_failing()
        return len(self._streaks[provider])

    def finished(self, provider: str, result: V, now: float, *, doubtful: bool = False) -> int:
        """End a run with its result, and return the chunk's index. A `doubtful` result is always checked."""
        check = doubtful or self.checks(provider)
        index, began = self._end_run(provider)
        self._absent.discard(provider)
        self._streaks[provider].clear()
        self._add_result(index, provider, result, now - began, check=check)
        self._drop_failing()
        return index

    def _add_result(self, index: int, provider: str, result: V, duration_s: float, *, check: bool) -> None:
        self.runs += 1
        if provider in self.cheats:
            return
        insort(self._durations, duration_s)
        chunk = self.chunks[index]
        chunk.results[provider] = result
        chunk.check = chunk.check or check or len(chunk.results) > 1
        for cheat in list(self._compare(chunk)):
            self._exclude(cheat)
        self._update(index)

    def _end_run(self, provider: str) -> tuple[int, float]:
        index, began = self._busy.pop(provider)
        chunk = self.chunks[index]
        del chunk.running[provider]
        if chunk.spare == provider:
            chunk.spare = None
        self._sampled.discard(provider)
        return index, began

    def _compare(self, chunk: ChunkProgress[V]) -> Iterator[str]:
        """If two results agree, credit their providers, and yield the providers of other results."""
        if len(chunk.results) < 2:
            return
        agreed, count = Counter(chunk.results.values()).most_common(1)[0]
        if chunk.witnesses:
            agreed = chunk.result
        elif count < 2:
            return
        for provider, result in chunk.results.items():
            if result != agreed:
                yield provider
            elif provider not in chunk.witnesses:
                chunk.witnesses.add(provider)
                self._record[provider] = self._record.get(provider, 0) + 1

    def _exclude(self, cheat: str) -> None:
        self.cheats.append(cheat)
        self.active.pop(cheat, None)
        self._record[cheat] = 0
        for index, chunk in enumerate(self.chunks):
            if chunk.results.pop(cheat, None) is not None:
                chunk.witnesses.discard(cheat)  # a result stands as long as one of its witnesses is honest
                self._update(index)

    def _update(self, index: int) -> None:
        if self.chunks[index].done:
            self.pending.pop(index, None)
        else:
            self.pending[index] = None

    def _drop_failing(self) -> None:
        for provider, streak in self._streaks.items():
            if len(streak) >= STRIKES and sum(self.chunks[index].done for index in set(streak)) >= STRIKES:
                self.active.pop(provider, None)
