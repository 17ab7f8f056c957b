"""`ShardWorker`, the agent that processes the shards of a job.

A worker holds the shards for which it ranks first, or that nobody else holds, and commits its work segment by segment.
It checks the segments of other workers by processing them again. It stops work on a shard as soon as another worker has
claimed that shard.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, Protocol

from .._lowlevel import HealingHooks, bus_of, is_from_node, node_local
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import AgentBusError, ConfigurationError
from ..faults import LYING, Fault, PeerEvent
from ..peers import PeerId, StandingView
from ._codec import ShardReport, ShardStatus, ShardStatusRequest, from_report, to_status
from ._model import Finding, Progress, ShardConfig, ShardJob, parse_evidence
from ._worker_task_scheduler import ShardScheduler

TICK_S = 0.05
"""Seconds between ticks of the scheduler."""


class Accuse(Protocol):
    """The type of function through which a worker accuses the author of a wrong segment.

    Like `Detection.accuse`, it takes ``(kind, accused, node, evidence)``. Calls are best effort, and are repeated while
    the wrong segment is live.
    """

    def __call__(self, kind: str, accused: PeerId, node: str, evidence: str) -> Awaitable[None] | None: ...


class ShardWorker(Agent):
    """An agent that processes shards of a job. If a worker is lost, the other workers take over its shards.

    Implement `begin`, `step`, `snapshot` and `restore` deterministically (see
    docs/guides/sharding.md#verify-the-results). An ``__init__`` that does not call ``super().__init__`` must set
    ``self.job``.

    Any worker answers a ``ShardStatusRequest`` (``agentbus.wire.v1.sharding_pb2``) with its `progress`, in a
    ``ShardStatus``.

    If you wire the healing services by hand, pass the worker to ``Detection(reproducers={"lying": worker})``, and pass
    `standing` and `accuse` to the constructor. Attributes that you assign later are lost, because a restarted worker is
    rebuilt from its constructor's arguments. Create the worker first, with ``accuse=lambda *args:
    detection.accuse(*args)``, and then create ``detection``.

    A new holder discards another worker's unverified segment without a conviction in two cases. Either the segment's
    checkpoint does not match its hash or makes `restore` or a later `step` raise an exception, or the holder has found
    the segment to be wrong and its author is no longer running. If the exception persists afterwards, the worker
    pauses that shard (see docs/guides/sharding.md#an-input-that-fails).

    A shard's first pause lasts 5 s, and each further pause is twice as long, up to ten minutes. Another worker can take
    over the shard in the meantime.

    A starting worker reads all logs of the job, and uses about 800 bytes of memory for each segment.

    The attestations of a convicted worker no longer count, so an old segment can become unverified again. If its author
    is convicted too, that segment and all later segments are processed again.

    Args:
        standing: Reports whether each worker is trusted, on probation or quarantined. The default is the node's
            `Healer` with ``healing=``, and otherwise trusts all workers.
        accuse: The default is `Context.accuse` if ``healing=`` has a reproducer for ``"lying"``. Otherwise, wrong
            segments are only logged.
    """

    __agentbus_singleton__ = "shards are assigned by the agent's name"
    # A worker that resumed after a failure would keep shards that it cannot process, so it is restarted instead.
    supervision: ClassVar[Supervision] = Supervision()
    job: ShardJob
    config: ShardConfig = ShardConfig()
    standing: StandingView | None = None
    accuse: Accuse | None = None
    _scheduler: ShardScheduler[Any] | None = None

    def __init__(
        self,
        job: ShardJob,
        *,
        config: ShardConfig | None = None,
        standing: StandingView | None = None,
        accuse: Accuse | None = None,
    ) -> None:
        self.job = job
        self.config = config or type(self).config
        self.standing = standing
        self.accuse = accuse

    # -- methods that subclasses implement -------------------------------------------------------------------------

    def begin(self, shard: int) -> Any:
        """Return the state of a shard before its first input."""
        raise self._unwritten()

    def step(self, state: Any, batch: bytes) -> bytes:
        """Process one input, update `state` in place, and return the result."""
        raise self._unwritten()

    def snapshot(self, state: Any) -> bytes:
        """Serialize the state. Equal states must give equal bytes."""
        raise self._unwritten()

    def restore(self, data: bytes) -> Any:
        """Rebuild the state from a snapshot."""
        raise self._unwritten()

    def _unwritten(self) -> NotImplementedError:
        return NotImplementedError(
            f"{type(self).__name__} is a ShardWorker, so it must implement begin, step, snapshot and restore"
        )

    # -- queries ---------------------------------------------------------------------------------------------------

    @property
    def held(self) -> tuple[int, ...]:
        """The shards that this worker holds."""
        return self._scheduler.held if self._scheduler else ()

    def progress(self) -> list[Progress]:
        """The progress of each shard, as this worker knows it."""
        return self._scheduler.progress() if self._scheduler else []

    def lag_s(self) -> dict[int, float]:
        """Return the seconds since the last commit, by this worker's clock, for each shard with waiting inputs.

        Compare them to find a slow `Progress.holder`.
        """
        return self._scheduler.lag_s() if self._scheduler else {}

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        """Recompute the segment that `evidence` names as ``job/shard/sequence``, for the `kind` ``"lying"`` only.

        Return `CONFIRMED` if the segment is wrong and the worker `accused` committed it.
        """
        named = parse_evidence(evidence)
        if self._scheduler is None or kind != LYING or named is None or named[0] != self.job.name:
            return Finding.UNKNOWN
        with suppress(AgentBusError):
            return await self._scheduler.reproduce(accused, named[1], named[2])
        return Finding.UNKNOWN

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def _start_shards(self, ctx: Context) -> None:
        if not isinstance(getattr(self, "job", None), ShardJob):
            raise ConfigurationError(
                f"{type(self).__name__} has no job. Set self.job to a ShardJob, or call super().__init__(job)"
            )
        bus, standing = bus_of(ctx), self.standing
        if standing is None and bus.shared(HealingHooks).automatic:
            standing = bus.standings
        self._scheduler = ShardScheduler(self, ctx, self.job, self.config, standing, partial(self._accuse, ctx))
        await self._scheduler.open()

    @on_stop
    async def _stop_shards(self, ctx: Context) -> None:
        if self._scheduler is not None:
            await self._scheduler.close()

    @every(TICK_S)
    async def _tick_shards(self, ctx: Context) -> None:
        if self._scheduler is not None:
            await self._scheduler.tick(ctx.now())

    @on(ShardReport, topic="*.*")
    async def _hear_worker(self, report: ShardReport, ctx: Context) -> None:
        is_from_reporter = report.agent == ctx.sender and is_from_node(ctx, report.node, report.epoch)
        if self._scheduler is not None and report.job == self.job.name and is_from_reporter:
            self._scheduler.heard(from_report(report), ctx.now())

    @on(PeerEvent, topic="{node}")
    async def _hear_peer(self, event: PeerEvent, ctx: Context) -> None:
        if self._scheduler is not None:
            self._scheduler.nudge()

    @on(Fault, topic="{node}")
    async def _hear_fault(self, fault: Fault, ctx: Context) -> None:
        if self._scheduler is not None:
            self._scheduler.nudge()

    @rpc(ShardStatusRequest, ShardStatus)
    async def _tell_shards(self, request: ShardStatusRequest, ctx: Context) -> ShardStatus:
        return to_status(self.job.name, self.progress())

    async def _accuse(self, ctx: Context, accused: PeerId, node: str, evidence: str) -> None:
        hooks = node_local(ctx, HealingHooks)
        if self.accuse is not None:
            result = self.accuse(LYING, accused, node, evidence)
            if inspect.isawaitable(result):
                await result
        elif hooks.automatic and hooks.can_check(LYING):
            await ctx.accuse(accused, LYING, evidence)
