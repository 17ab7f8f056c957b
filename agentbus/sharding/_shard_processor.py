"""Processes one shard until another worker takes over, and recomputes segments in order to check them.

1. **Claim.** The worker holds the shard's lease, and writes a claim with its token to the log. From then on, no
   segment of a former holder counts, even if that holder has not noticed that it lost the lease.
2. **Restore.** Each segment ends with a checkpoint, and the worker continues from the last valid one. If a segment
   was found to be wrong, the claim names the last correct segment before it, and the work is repeated from there.
3. **Process and commit.** A segment holds inputs, their results and the next checkpoint in one message, so an input
   is committed together with its result or not at all.

Invariants: every write is a compare-and-set on the last entry that was read. A `Conflict` with a newer claim ends the
processing at once. The state in memory always matches the last live segment of the log.

Correctness depends on the log and not on the lease, because the broker accepts the next segment from only one of two
holders. Each segment has its own checkpoint, so that a check needs only the previous segment, and a wrong checkpoint
has one author. Each worker counts the attestations itself, so a holder cannot lie about them. The work of a live worker
is undone only after a conviction, because a single accuser could itself be the liar.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from .._lowlevel.storage import REFUSALS, unguessable_id
from .._support._validation import check_bytes
from ..errors import AgentBusError, CheckpointInvalid, Conflict, NotConnected, StorageFailed, error_text
from ..peers import PeerId
from ._job_streams import Journal
from ._model import Claim, Finding, Segment, ShardConfig, digest_of
from ._result_log import ShardLog

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


class Work[S](Protocol):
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


class Recomputation[S]:
    """Checks a segment by processing its inputs again with the user's `work`."""

    def __init__(self, work: Work[S], journal: Journal) -> None:
        self._work = work
        self._journal = journal

    async def judge(self, shard: int, sequence: int) -> Finding:
        """Check whether the segment with this sequence number is wrong.

        The result is `CONFIRMED` if the segment skipped inputs, or if processing them from the previous checkpoint
        gives another result, digest or checkpoint. It is `UNKNOWN` if a message is gone, or if the previous checkpoint
        is unusable.

        Raises:
            StorageFailed, NotConnected: The streams did not respond.
        """
        # Step 1: find where the segment started.
        segment = await self._journal.entry(shard, sequence)
        if not isinstance(segment, Segment):
            return Finding.UNKNOWN
        before, after = None, 0
        if segment.previous:
            before = await self._journal.entry(shard, segment.previous)
            if not isinstance(before, Segment) or not before.inputs:
                return Finding.UNKNOWN
            after = before.inputs[-1]

        # Step 2: check that it skipped no input. If the stream has dropped some inputs since, this is unknown.
        inputs = await self._journal.inputs(shard, after, len(segment.inputs))
        if tuple(number for number, _ in inputs) != segment.inputs:
            read_to = inputs[-1][0] if inputs else after
            if len(inputs) < len(segment.inputs) and await self._journal.last_input(shard, confirmed=True) > read_to:
                return Finding.UNKNOWN  # a deposed leader has answered, and does not have the newest inputs
            kept = await self._journal.oldest_input()
            return Finding.CONFIRMED if 0 < kept <= segment.inputs[0] else Finding.UNKNOWN
        if len(segment.results) != len(inputs):
            return Finding.CONFIRMED

        # Step 3: compare the results. An exception proves nothing, because the author of the previous segment may have
        # written a bad checkpoint.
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


CONFLICT_S = 0.01
"""Seconds before the log is read again after a refusal."""


class Fenced(AgentBusError):
    """This worker must drop the shard, because it is quarantined or another worker has a later claim."""


class StepFailed(Exception):
    """The user's `step` has raised the exception that is this exception's cause.

    Attributes:
        sequence: The sequence number of the input.
    """

    def __init__(self, shard: int, sequence: int, error: Exception) -> None:
        super().__init__(
            f"step failed on input {sequence} of shard {shard}: {type(error).__name__}: {error_text(error)}"
        )
        self.sequence = sequence


class ShardProcessor[S]:
    """Claims one shard, and commits its segments for as long as this worker holds the lease.

    Args:
        shard: The number of the shard.
        token: The fencing token of the lease.
        me, node: This worker and its node.
        work: The user's work.
        log: The shard's log, which other tasks also read.
        journal: The job's streams.
        config: The job's settings.
        run_id: A unique id for this run, because two writes with one message id would be deduplicated.
        allowed: Returns whether this worker may hold shards, which it may not in quarantine.
        rewind: Returns the sequence number of the segment to rewind to, or None if no rewind is needed.
        unreadable: Called with the sequence number of a segment whose checkpoint is unusable.
        logger: Receives the errors.

    Attributes:
        replayed: The number of committed inputs that this holder has voided in order to process them again.
    """

    def __init__(
        self,
        shard: int,
        token: int,
        me: PeerId,
        node: str,
        *,
        work: Work[S],
        log: ShardLog,
        journal: Journal,
        config: ShardConfig,
        run_id: str,
        allowed: Callable[[], bool],
        rewind: Callable[[], int | None],
        unreadable: Callable[[int], None],
        logger: FilteringBoundLogger,
    ) -> None:
        self.shard = shard
        self.token = token
        self.replayed = 0
        self._me = me
        self._node = node
        self._work = work
        self._log = log
        self._journal = journal
        self._config = config
        self._run_id = run_id
        self._allowed = allowed
        self._rewind = rewind
        self._unreadable = unreadable
        self._logger = logger.bind(shard=shard, token=token)
        self._at = 0  # the last log entry that the state in memory reflects
        self._writes = 0
        self._waits_for: type[Exception] | None = None  # the kind of error that was logged since the last write

    async def run(self) -> None:
        """Works on the shard until it is cancelled. Raises `Fenced`, `StepFailed`, and the user's other exceptions."""
        while True:
            try:
                await self._hold_until_failure()
            except Conflict:
                await asyncio.sleep(CONFLICT_S)  # then read the log to find the current holder
            except (StorageFailed, NotConnected) as error:
                await self._pause(error)

    async def _pause(self, error: Exception) -> None:
        if type(error) is not self._waits_for:
            log = self._logger.warning if isinstance(error, REFUSALS) else self._logger.info
            log("shard waits for its streams", error=str(error))
        self._waits_for = type(error)
        await asyncio.sleep(self._config.leases.retry_s)

    async def _hold_until_failure(self) -> None:
        try:
            await self._hold()
        except StepFailed as failure:
            # The inputs before the failing one still get their results. The failed step may have changed the state.
            state = await self._take()
            inputs = await self._next_inputs()
            if earlier := [(number, body) for number, body in inputs if number < failure.sequence]:
                await self._commit(state, earlier)
            raise

    async def _next_inputs(self) -> list[tuple[int, bytes]]:
        return await self._journal.inputs(self.shard, self._log.position, self._config.segment_inputs)

    async def _hold(self) -> None:
        state = await self._take()
        while True:
            self._check()
            if self._rewind() is not None:
                state = await self._take()
            inputs = await self._next_inputs()
            if not inputs:
                await asyncio.sleep(self._config.idle_s)
                continue
            try:
                await self._commit(state, inputs)
            except AgentBusError:
                raise
            except Exception as error:
                # The user's code has a defect, or another worker has written a checkpoint on which it fails.
                self._condemn(error)
                state = await self._take()

    # -- claiming --------------------------------------------------------------------------------------------------

    async def _take(self) -> S:
        """Claims the shard, makes segments void that must not be built on, and restores the state."""
        while True:
            await self._read_on()
            rewind = self._rewind()
            mine = self._log.token == self.token and self._log.claim is not None and self._log.claim.holder == self._me
            # A rewind is written as a claim, too, so that all readers of the log leave out the same segments.
            if rewind is not None or not mine:
                await self._claim(self._log.tip_sequence if rewind is None else rewind)
            self._at = self._log.last
            tip = self._log.tip
            if tip is None:
                return self._work.begin(self.shard)
            segment = await self._journal.entry(self.shard, tip.sequence)
            if not isinstance(segment, Segment):
                raise StorageFailed(
                    f"shard {self.shard}: segment {tip.sequence} is gone from {self._journal.results_stream}"
                )
            try:
                if digest_of(segment.checkpoint) == segment.digest:
                    return self._work.restore(segment.checkpoint)
                raise CheckpointInvalid(f"shard {self.shard}: segment {tip.sequence}: its checkpoint was altered")
            except Exception as error:  # invalid bytes can make the user's code raise anything
                self._condemn(error)

    def _condemn(self, error: Exception) -> None:
        """Skip the last segment because its checkpoint is unusable.

        Raise `error` instead if this worker wrote the segment, or if the segment is verified.
        """
        tip = self._log.tip
        if tip is None or tip.author == self._me:
            raise error
        self._unreadable(tip.sequence)
        if self._rewind() is None:  # enough others have verified the segment, so the fault is in the user's code
            raise error
        self._logger.warning("checkpoint can't be used", error=repr(error), author=str(tip.author))

    async def _read_on(self) -> None:
        """Reads the log to its end. Raises `Fenced`."""
        while (found := await self._journal.next(self.shard, self._log.last)) is not None:
            self._log.apply(*found)
        self._not_fenced()

    def _check(self) -> None:
        """Raises `Fenced`; or `Conflict` if the log has messages that the state in memory does not include."""
        self._not_fenced()
        if self._log.last != self._at:
            raise Conflict(f"shard {self.shard}: message {self._log.last} of its log was not expected")

    def _not_fenced(self) -> None:
        if not self._allowed():
            raise Fenced(f"shard {self.shard}: {self._me} may not hold it")
        claim = self._log.claim
        if claim is not None and (claim.token > self.token or (claim.token == self.token and claim.holder != self._me)):
            raise Fenced(f"shard {self.shard}: {claim.holder} has claimed it with token {claim.token}")

    async def _claim(self, rewind_to: int) -> None:
        before = self._log.committed
        self._at = self._log.last
        await self._append(Claim(holder=self._me, node=self._node, token=self.token, rewind_to=rewind_to))
        self.replayed += before - self._log.committed
        self._logger.info("shard claimed", rewind_to=rewind_to, void_inputs=before - self._log.committed)

    # -- working ---------------------------------------------------------------------------------------------------

    async def _commit(self, state: S, inputs: list[tuple[int, bytes]]) -> None:
        numbers: list[int] = []
        results: list[bytes] = []
        size = 0
        for number, body in inputs:
            try:
                result = self._work.step(state, body)
                check_bytes("the result of step", result)
            except Exception as error:
                raise StepFailed(self.shard, number, error) from error
            numbers.append(number)
            results.append(result)
            size += len(result)
            await asyncio.sleep(0)
            if size > self._config.segment_bytes:
                break
        checkpoint = self._work.snapshot(state)
        check_bytes("the result of snapshot", checkpoint)
        await self._append(
            Segment(
                token=self.token,
                previous=self._log.tip_sequence,
                inputs=tuple(numbers),
                results=tuple(results),
                digest=digest_of(checkpoint),
                checkpoint=checkpoint,
            )
        )

    async def _append(self, entry: Claim | Segment) -> None:
        """Repeat one write with the same id until it is stored or refused.

        If the broker has stored the write and forgotten its id, the result is a `Conflict`. That is harmless, because
        the state is then restored from the log, which includes the write.
        """
        self._check()
        self._writes += 1
        message_id = unguessable_id(f"{self._me}/{self._run_id}/{self._writes}")
        while True:
            try:
                sequence = await self._journal.append(self.shard, entry, expected=self._at, message_id=message_id)
                break
            except REFUSALS:
                raise
            except (StorageFailed, NotConnected) as error:
                await self._pause(error)
                self._not_fenced()
        self._waits_for = None
        self._log.apply(sequence, entry)
        self._at = sequence
