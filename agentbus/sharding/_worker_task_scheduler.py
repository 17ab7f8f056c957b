"""Runs the tasks of a worker, which acquire and process shards, follow all logs, and check other workers.

State machines (`Ownership`, `SpotCheckQueue`, `ShardLog` and `LeaseMachine`) make the decisions, and this module
carries them out. `open` starts the tasks, and `close` ends them. `tick` raises the error of a failed task, so that the
agent's supervision handles it. An error in the processing of a shard only pauses that shard.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from .._concurrency._retry import repeat
from .._concurrency._tasks import cancel_and_wait, spawn
from .._lowlevel import node_local, traced
from .._lowlevel.storage import UnconfirmedBucket
from .._lowlevel.telemetry import HistoryWriter
from ..agents._handler_context import Context
from ..errors import AgentBusError, Closed, NotConnected, error_text
from ..peers import PeerId, StandingView
from ..storage.leases import Holder, Leases
from ..transports._interface import Consumption
from ._codec import to_report
from ._job_streams import Journal
from ._live_and_trusted_workers import WorkerView
from ._machine import Candidate, Drop, Ownership, OwnershipView, Take
from ._model import Attest, Entry, Finding, Progress, Report, ShardConfig, ShardJob
from ._paused_shards import PausedShards
from ._result_log import ShardLog
from ._shard_processor import Fenced, ShardProcessor, Work
from ._spot_checker import Accusation, Key, SpotChecker

DEAF = 10
"""Seconds without a tick after which supervision is assumed to have given up on the agent."""
COUNT_S = 0.5
"""Seconds between two counts of all inputs."""
RESTORE_S = 2.0
"""Seconds between two checks of whether the stream still has the newest log entry that this worker has read."""


class ShardScheduler[S]:
    """Starts and stops the processing of shards as one worker's leases come and go.

    Args:
        work: The user's work.
        ctx: The context of the agent's start hook.
        job, config: The job and its settings.
        standing: The standings of other workers, or None to trust all.
        accuse: Called with the authors of wrong segments.
    """

    def __init__(
        self,
        work: Work[S],
        ctx: Context,
        job: ShardJob,
        config: ShardConfig,
        standing: StandingView | None,
        accuse: Accusation,
    ) -> None:
        self._work = work
        self._ctx = ctx
        self._job = job
        self._config = config
        self._me = PeerId(ctx.me, ctx.epoch)
        self._fleet = WorkerView(self._me, config, lambda: ctx.peers, standing)
        self._journal = Journal(ctx.transport, ctx.realm, job, limits=config.limits, timeout_s=config.commit_s)
        self._logs = {shard: ShardLog() for shard in range(job.shards)}
        # Segments that this worker has found to be wrong or unusable.
        self._condemned: dict[int, set[int]] = {shard: set() for shard in range(job.shards)}
        self._inspector = SpotChecker(work, ctx, self._journal, self._logs, self._fleet, config, accuse, self._condemn)
        self._ownership = Ownership(self._me, job, config, ctx.now() + config.report_s)
        self._holdings: dict[int, tuple[ShardProcessor[S], asyncio.Task[None]]] = {}
        self._paused = PausedShards()
        self._tasks: list[asyncio.Task[None]] = []
        self._following: Consumption | None = None
        self._leases: Leases | None = None
        self._report_due_s = ctx.now()
        self._nudged = False
        self._decided = False  # the first decision waits until the other workers have had time to report
        self._ticked_s = ctx.now()
        self._closing: asyncio.Task[None] | None = None
        self._closed = False  # once closed, nothing starts, even if a lease is still granted
        self._followed = 0  # the sequence number of the last message from the follower
        self._restored = False  # whether the stream has lost entries that `_logs` include
        self._counts: dict[int, int] = {}
        self._moved_s = dict.fromkeys(range(job.shards), ctx.now())

    # -- lifecycle -------------------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Opens the streams and the leases, and starts the tasks.

        Raises:
            ConfigurationError: the job has more shards.
            StorageFailed, NotConnected: there was no answer.
        """
        ctx = self._ctx
        await self._journal.ensure()
        await self._journal.check()
        bucket = await UnconfirmedBucket.open(
            ctx.transport, f"shard-{self._job.name}-leases", realm=ctx.realm, replicas=self._job.replicas
        )
        self._leases = Leases(
            bucket,
            Holder(name=self._me.name, epoch=self._me.epoch, node=ctx.node),
            config=self._config.leases,
            judge=self._fleet.over,
            on_acquired=self._acquired,
            on_lost=self._lost,
        )
        self._following = await self._journal.follow(self._read)
        count = partial(repeat, self._count, AgentBusError, COUNT_S)
        tasks = {"checks": self._inspector.run, "counts": count, "watch": self._watch, "logs": self._check_logs}
        # `tick` raises the errors of these tasks, and `close` logs them.
        self._tasks = [spawn(run(), f"{ctx.me}: {name}", expected=Exception) for name, run in tasks.items()]

    async def close(self) -> None:
        """Stop all tasks, and release the shards."""
        self._closed = True
        if self._following is not None:
            self._following.stop()
        tasks = [*self._tasks, *(task for _, task in self._holdings.values())]
        self._holdings.clear()
        await cancel_and_wait(*tasks)
        for task in self._tasks:
            self._log_task_error(task)
        if self._leases is not None:
            await self._leases.close()

    async def tick(self, now: float) -> None:
        """Make the decisions that are due. Raise the error of a failed task."""
        self._ticked_s = now
        if self._restored:  # Supervision does not restart an agent for an `AgentBusError`.
            raise RuntimeError(
                f"the logs of job {self._job.name!r} have lost entries, probably because the broker was restored from "
                "a backup. The worker reads the logs again when it restarts. Resubmit the inputs that were stored "
                "after the backup."
            )
        for task in self._tasks:
            if task.done() and not task.cancelled():
                task.result()
        for shard, (_, task) in list(self._holdings.items()):
            if task.done():
                self._ended(shard, task)
        if self._nudged or now >= self._ownership.next_deadline():
            self._look(now)
        if now >= self._report_due_s:
            await self._report(now)

    def nudge(self) -> None:
        """Make the next tick decide again, because a worker has changed."""
        self._nudged = True

    async def _watch(self) -> None:
        """Close the scheduler if the ticks stop, because supervision has given up on the agent.

        The agent's stop hook runs only when its node stops, and other workers should get the shards before then. This
        counts polls instead of seconds, so that a process that was suspended for a while does not close.
        """
        missed, seen_s = 0, self._ticked_s
        while missed < DEAF:
            await asyncio.sleep(1.0)
            missed = missed + 1 if self._ticked_s == seen_s else 0
            seen_s = self._ticked_s
        self._ctx.log.error("shards released because supervision gave up on their agent", shards=self.held)
        self._closing = spawn(self.close(), f"{self._ctx.me}: close")

    # -- holding ---------------------------------------------------------------------------------------------------

    @property
    def held(self) -> tuple[int, ...]:
        """The shards that this worker holds."""
        return tuple(sorted(self._holdings))

    def _look(self, now: float) -> None:
        self._fleet.look(now)
        candidates = self._fleet.candidates(len(self._holdings), self._paused.at(now))
        if now >= self._ownership.next_deadline() or self._decided:
            self._decide(candidates, now)
        if self._nudged and self._leases is not None:
            self._nudged = False
            self._leases.nudge()
        if self._fleet.trusted(self._me):
            self._inspector.settle(max(0, len(candidates) - 1), now)

    def _decide(self, candidates: list[Candidate], now: float) -> None:
        assert self._leases is not None
        held = frozenset(self._holdings)
        self._decided = True
        holders = {shard: log.claim.holder for shard, log in self._logs.items() if log.claim is not None}
        look = OwnershipView(candidates=candidates, held=held, holders=holders)
        for effect in self._ownership.handle(look, now):
            lease = self._leases.lease(_key(effect.shard))
            match effect:
                case Take():
                    lease.want(patience_s=effect.patience_s)
                    if lease.token is not None:  # its release has not reached the store yet
                        self._acquired(lease.key, lease.token)
                case Drop():
                    self._put_down(effect.shard, effect.reason)
                    lease.leave()

    def _acquired(self, key: str, token: int) -> None:
        shard = _shard(key)
        ctx = self._ctx
        if self._closed or shard in self._paused.at(ctx.now()):  # the lease was requested earlier
            if self._leases is not None:
                self._leases.lease(key).leave()
            return
        log = self._logs[shard]
        # The log accepts only rising tokens.
        claimed_by_me = log.claim is not None and (log.claim.token, log.claim.holder) == (token, self._me)
        if log.token >= token and not claimed_by_me:
            token = log.token + 1  # the leases were deleted, and their revisions restarted
        holding = ShardProcessor(
            shard,
            token,
            self._me,
            ctx.node,
            work=self._work,
            log=log,
            journal=self._journal,
            config=self._config,
            run_id=f"{ctx.rng.getrandbits(64):016x}",
            allowed=lambda: self._fleet.trusted(self._me),
            rewind=lambda: self._rewind(shard),
            unreadable=lambda sequence: self._condemn((shard, sequence)),
            logger=ctx.log,
        )
        self._put_down(shard, "acquired again")
        task = spawn(holding.run(), f"{ctx.me}: shard {shard}", expected=Exception)
        self._holdings[shard] = (holding, task)
        task.add_done_callback(self._log_task_error)
        self._report_due_s = ctx.now()

    def _lost(self, key: str, reason: str) -> None:
        self._put_down(_shard(key), reason)

    def _put_down(self, shard: int, reason: str) -> None:
        held = self._holdings.pop(shard, None)
        if held is not None:
            held[1].cancel()
            self._ctx.log.info("shard put down", shard=shard, reason=reason)
            self._report_due_s = self._ctx.now()

    def _ended(self, shard: int, task: asyncio.Task[None]) -> None:
        """Clean up after a processor that ended because another worker took over, or the user's code failed."""
        self._put_down(shard, "ended")
        if self._leases is not None:
            self._leases.lease(_key(shard)).leave()
        self._ownership.released(shard)
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, Fenced | Closed):
            self._pause(shard, error)

    def _pause(self, shard: int, error: BaseException) -> None:
        """Report a failed shard. A restart would fail on the same input, and would stop the other shards too."""
        ctx = self._ctx
        pause_s = self._paused.add(shard, ctx.now())
        node_local(ctx, HistoryWriter).failure(
            "failure", error, ctx.me, f"shard {shard}", details={"decision": "resume"}
        )
        ctx.log.error(
            "a shard is paused because its processing failed",
            job=self._job.name,
            shard=shard,
            error=f"{type(error).__name__}: {error_text(error)}",
            pause_s=pause_s,
            remedy="fix the worker's code, and restart it. `step` must return a result even for an invalid input",
            **traced(error),
        )

    def _log_task_error(self, task: asyncio.Task[None]) -> None:
        """Log the error of a finished task if no tick will handle it."""
        error = None if task.cancelled() else task.exception()
        looked_at = not self._closed and any(held is task for _, held in self._holdings.values())
        if error is not None and not looked_at and not isinstance(error, Fenced | Closed):
            self._ctx.log.error("shard work failed while it was being stopped", task=task.get_name(), error=repr(error))

    def _condemn(self, key: Key) -> None:
        shard, sequence = key
        self._condemned[shard].add(sequence)

    def _rewind(self, shard: int) -> int | None:
        log, condemned = self._logs[shard], self._condemned[shard]
        condemned.intersection_update([sequence for sequence in condemned if log.link(sequence) is not None])
        return log.suspect(condemned, self._config.liars, self._fleet.trusted)

    # -- reading all logs ------------------------------------------------------------------------------------------

    def _read(self, shard: int, sequence: int, entry: Entry | None) -> None:
        self._restored |= sequence <= self._followed
        if self._restored:
            return
        self._followed = sequence
        log = self._logs[shard]
        counts = log.apply(sequence, entry)
        if isinstance(entry, Attest):
            return
        link = log.link(sequence)
        if link is not None:
            self._moved_s[shard] = self._ctx.now()
            if link.author != self._me:  # an earlier epoch of this worker may have lied
                self._inspector.seen(shard, sequence, link.author)
        elif counts:
            self._nudged = True

    async def _check_logs(self) -> None:
        """Detect a restore after which nobody writes. The follower reveals a restore only with the next entry."""
        journal = self._journal
        while True:
            await asyncio.sleep(RESTORE_S)
            known, shard = max((log.last, shard) for shard, log in self._logs.items())
            with suppress(AgentBusError):
                if await journal.last(shard) < known and await journal.last(shard, confirmed=True) < known:
                    self._restored = True

    async def _count(self) -> None:
        self._counts = dict(await self._journal.counts())
        now = self._ctx.now()
        for shard, log in self._logs.items():
            if self._counts.get(shard, 0) <= log.committed:
                self._moved_s[shard] = now

    def lag_s(self) -> dict[int, float]:
        """See `ShardWorker.lag_s`."""
        now = self._ctx.now()
        return {
            shard: now - self._moved_s[shard]
            for shard, log in self._logs.items()
            if self._counts.get(shard, 0) > log.committed
        }

    def progress(self) -> list[Progress]:
        """See `ShardWorker.progress`."""
        found: list[Progress] = []
        for shard, log in self._logs.items():
            verified = log.links[: log.verified(self._config.liars, self._fleet.trusted)]
            found.append(
                Progress(
                    shard=shard,
                    holder=log.claim.holder if log.claim else None,
                    node=log.claim.node if log.claim else "",
                    token=log.token,
                    position=log.position,
                    committed=log.committed,
                    verified=sum(link.inputs for link in verified),
                    void_segments=log.void,
                    backlog=max(0, self._counts.get(shard, 0) - log.committed),
                )
            )
        return found

    async def _report(self, now: float) -> None:
        self._report_due_s = now + self._config.report_s
        report = Report(
            job=self._job.name, peer=self._me, node=self._ctx.node, holds=self.held, paused=self._paused.at(now)
        )
        with suppress(NotConnected):
            await self._ctx.publish(to_report(report), topic=f"{self._job.name}.{self._me.name}")

    def heard(self, report: Report, now: float) -> None:
        """Handle another worker's report. A new worker gets this worker's report at once."""
        if report.peer.name == self._me.name:
            return
        before = self._fleet.heard(report, now)
        if before is None:
            self._report_due_s = now
        elif self._leases is not None:
            for shard in {*before.holds}.difference(report.holds):
                if 0 <= shard < self._job.shards:
                    self._leases.lease(_key(shard)).nudge()

    async def reproduce(self, accused: PeerId, shard: int, sequence: int) -> Finding:
        """See `ShardWorker.reproduce`. Raises `StorageFailed`, `NotConnected`."""
        return await self._inspector.reproduce(accused, shard, sequence)


def _key(shard: int) -> str:
    return f"shard.{shard}"


def _shard(key: str) -> int:
    return int(key.rpartition(".")[2])
