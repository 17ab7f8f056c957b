"""The user's work, and checking a segment by processing it again."""

from __future__ import annotations

import asyncio
from typing import Generic, Protocol, TypeVar

from ._job_streams import Journal
from ._model import Finding, Segment, digest_of

S = TypeVar("S")


class Work(Protocol[S]):
    """The user's work on a shard. Its results must depend only on the shard's inputs and their order."""

    def begin(self, shard: int) -> S:
        """The state before the first input."""
        ...

    def step(self, state: S, batch: bytes) -> bytes:
        """Processes one input: changes the state, and returns the result."""
        ...

    def snapshot(self, state: S) -> bytes:
        """The state as bytes: the same bytes for the same state."""
        ...

    def restore(self, data: bytes) -> S:
        """The state from a snapshot. Continuing from it must give exactly the results of continuing without it."""
        ...


class Recomputation(Generic[S]):
    """Checks segments by processing them again.

    Args:
        work: the user's work.
        journal: the job's streams.
    """

    def __init__(self, work: Work[S], journal: Journal) -> None:
        self._work = work
        self._journal = journal

    async def judge(self, shard: int, sequence: int) -> Finding:
        """Whether segment number `sequence` is wrong: `CONFIRMED` if its inputs are not the next ones, or if processing
        them from the checkpoint before gives another result, digest or checkpoint. `UNKNOWN` if a message is gone, or
        the checkpoint before can't be used.

        Raises:
            StorageFailed, NotConnected: the streams did not answer.
        """
        # Step 1: where did the segment begin?
        segment = await self._journal.entry(shard, sequence)
        if not isinstance(segment, Segment):
            return Finding.UNKNOWN
        before, after = None, 0
        if segment.previous:
            before = await self._journal.entry(shard, segment.previous)
            if not isinstance(before, Segment) or not before.inputs:
                return Finding.UNKNOWN
            after = before.inputs[-1]

        # Step 2: did it take the next inputs, without leaving one out? If the stream has dropped some of them since,
        # nobody can say.
        inputs = await self._journal.inputs(shard, after, len(segment.inputs))
        if tuple(number for number, _ in inputs) != segment.inputs:
            kept = await self._journal.oldest_input()
            return Finding.CONFIRMED if 0 < kept <= segment.inputs[0] else Finding.UNKNOWN
        if len(segment.results) != len(inputs):
            return Finding.CONFIRMED

        # Step 3: does the work give the same results? An exception is no proof: the checkpoint may be a wrong one, by
        # the author of the segment before.
        try:
            state = self._work.restore(before.checkpoint) if before else self._work.begin(shard)
            return await self._compare(segment, state, [body for _, body in inputs])
        except Exception:
            return Finding.UNKNOWN

    async def _compare(self, segment: Segment, state: S, bodies: list[bytes]) -> Finding:
        for body, result in zip(bodies, segment.results, strict=True):
            if self._work.step(state, body) != result:
                return Finding.CONFIRMED
            await asyncio.sleep(0)
        snapshot = self._work.snapshot(state)
        right = snapshot == segment.checkpoint and digest_of(snapshot) == segment.digest
        return Finding.DENIED if right else Finding.CONFIRMED
