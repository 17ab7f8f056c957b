"""Spot-checks the committed segments of other workers, attests correct ones, and accuses the authors of wrong ones.

A worker draws at random whether to check a segment when it first sees the segment, and again every `recheck_s` while
the segment is live and unverified. It checks a segment once, or again if the check had no result. It repeats an
accusation every `recheck_s` until the segment's author is quarantined, or others have verified the segment.

A segment can become void before its author is convicted, because an earlier segment was wrong or the author seemed to
be gone. Such a segment is still checked for `VOID_S` seconds. Otherwise, a liar that holds no other shard would escape.

Checks rotate between authors, so that a busy author does not hide the others. For each author, they alternate between
the newest segment, so that a lie is found soon, and the oldest, so that the verified prefix grows. An author that was
already found to be wrong comes last.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from ..agents._handler_context import Context
from ..errors import AgentBusError
from ..peers import PeerId
from ._job_streams import Journal
from ._live_and_trusted_workers import WorkerView
from ._model import Attest, Finding, Segment, ShardConfig, evidence_of
from ._result_log import LiveSegment, ShardLog
from ._shard_processor import Recomputation, Work

Key = tuple[int, int]
"""A shard, and the sequence number of a segment in its log."""
VOID_S = 60.0
"""Seconds for which a void segment still serves as evidence against its author."""


@dataclass(slots=True)
class UnverifiedSegment:
    """A segment that is not verified yet."""

    author: PeerId
    due_s: float
    finding: Finding | None = None
    void_s: float = inf  # when it was first found to be void


class SpotCheckQueue:
    """Chooses the segments to check, and their order. It does no I/O. `draw` returns a uniform number in [0, 1)."""

    def __init__(self, config: ShardConfig, draw: Callable[[], float]) -> None:
        self._config = config
        self._draw = draw
        self._pending: dict[Key, UnverifiedSegment] = {}
        self._queues: dict[PeerId, dict[Key, None]] = {}  # the next author comes first
        self._newest = True

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def waiting(self) -> int:
        """The number of drawn checks that wait."""
        return sum(len(queue) for queue in self._queues.values())

    def seen(self, key: Key, author: PeerId, now: float) -> None:
        """Adds another worker's segment."""
        self._pending.setdefault(key, UnverifiedSegment(author, now))

    def author(self, key: Key) -> PeerId | None:
        """Return the author of a segment, or None if the segment was forgotten."""
        pending = self._pending.get(key)
        return None if pending is None else pending.author

    def settle(
        self, needed: Callable[[Key], bool], others: int, now: float, void: Callable[[Key], bool] = lambda key: False
    ) -> list[Key]:
        """Draw for the segments that are due, and return the wrong segments whose authors should be accused again.

        Args:
            needed: Returns whether a segment is unverified, and its author is trusted.
            others: The number of workers other than the author, including this worker.
            now: The current time in seconds.
            void: Returns whether a segment is void.
        """
        accuse: list[Key] = []
        probability = self._config.draw_probability(others)
        for key, pending in list(self._pending.items()):
            if now < pending.due_s:
                continue
            if void(key):
                pending.void_s = min(pending.void_s, now)
            if not needed(key) or pending.finding is Finding.DENIED or now - pending.void_s > VOID_S:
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
        """Record the result of a check. `CONFIRMED` means wrong. After `UNKNOWN`, the segment may be drawn again."""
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


Accusation = Callable[[PeerId, str, str], Awaitable[None]]
"""Called with the accused, its node, and the evidence."""


class SpotChecker[S]:
    """Runs the checks that `SpotCheckQueue` chooses, and publishes the attestations and accusations.

    Args:
        work: The user's work.
        ctx: The context of the agent's start hook.
        journal: The job's streams.
        logs: The logs of all shards, which other tasks update.
        fleet: The other workers and their standings.
        config: The job's settings.
        accuse: Called with the authors of wrong segments.
        give_up: Called with wrong segments whose authors are gone, so that nobody can be convicted.
    """

    def __init__(
        self,
        work: Work[S],
        ctx: Context,
        journal: Journal,
        logs: Mapping[int, ShardLog],
        fleet: WorkerView,
        config: ShardConfig,
        accuse: Accusation,
        give_up: Callable[[Key], None],
    ) -> None:
        self._ctx = ctx
        self._me = PeerId(ctx.me, ctx.epoch)
        self._journal = journal
        self._logs = logs
        self._fleet = fleet
        self._config = config
        self._accuse = accuse
        self._give_up = give_up
        self._recomputation = Recomputation(work, journal)
        self._checks = SpotCheckQueue(config, ctx.rng.random)
        self._to_accuse: dict[Key, None] = {}
        self._wake = asyncio.Event()

    def seen(self, shard: int, sequence: int, author: PeerId) -> None:
        """Adds another worker's segment."""
        self._checks.seen((shard, sequence), author, self._ctx.now())

    def settle(self, others: int, now: float) -> None:
        """Draws for the segments that are due. `others`: workers without the author."""
        for key in self._checks.settle(self._needed, others, now, lambda key: self._link(key) is None):
            self._to_accuse[key] = None
        if self._to_accuse or self._checks.waiting:
            self._wake.set()

    async def run(self) -> None:
        """Makes the checks that were drawn, one after the other."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._to_accuse:
                key = next(iter(self._to_accuse))
                del self._to_accuse[key]
                await self._tell_wrong(key, again=True)
            key = self._checks.next()
            if key is not None:
                self._wake.set()
                with suppress(AgentBusError):  # the segment will be drawn again
                    await self._check(key)

    async def reproduce(self, accused: PeerId, shard: int, sequence: int) -> Finding:
        """Process an accused segment again. Raises `StorageFailed`, `NotConnected`.

        The result is `DENIED` only if that is certain, because it counts against the accuser.
        """
        if shard not in self._logs:
            return Finding.DENIED  # the shard does not exist
        segment = await self._journal.entry(shard, sequence)
        if segment is None:
            return Finding.UNKNOWN  # not stored yet, or already dropped
        if not isinstance(segment, Segment):
            return Finding.DENIED  # a claim
        claim = self._logs[shard].holders.get(segment.token)
        if claim is None:
            return Finding.UNKNOWN  # its claim was not read yet
        if claim.holder != accused:
            return Finding.DENIED
        return await self._recomputation.judge(shard, sequence)

    def _needed(self, key: Key) -> bool:
        author, link, trusted = self._checks.author(key), self._link(key), self._fleet.trusted
        return author is not None and trusted(author) and not (link and link.verified(self._config.liars, trusted))

    def _link(self, key: Key) -> LiveSegment | None:
        return self._logs[key[0]].link(key[1])

    async def _check(self, key: Key) -> None:
        link = self._link(key)
        if not self._needed(key):
            return
        shard, sequence = key
        finding = await self._recomputation.judge(shard, sequence)
        if finding is Finding.DENIED and link is not None and link.author.name != self._me.name:
            await self._journal.attest(shard, Attest(segment=sequence, by=self._me))
        self._checks.found(key, finding)
        if finding is Finding.CONFIRMED:
            await self._tell_wrong(key)

    async def _tell_wrong(self, key: Key, *, again: bool = False) -> None:
        link = self._link(key)
        author = self._checks.author(key) if link is None else link.author
        if author is None:
            return
        node = self._fleet.node_of(author)  # Prefer the peer view, because the author could lie about its node.
        if node is None:
            if link is None:
                return
            if again:
                self._give_up(key)  # an author that is gone cannot be convicted
                return
            node = link.node
        evidence = evidence_of(self._journal.job.name, *key)
        self._ctx.log.warning("segment is wrong", author=str(author), evidence=evidence)
        with suppress(AgentBusError):
            await self._accuse(author, node, evidence)
