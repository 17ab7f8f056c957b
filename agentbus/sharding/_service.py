"""`ShardWorker`: the agent that processes shards of a job. Subclass it with the work to do.

It holds the shards for which it is first in the ranking, or that nobody else holds, and commits its work segment by
segment. It checks other workers' segments by processing them again. It stops at once when another worker has claimed a
shard.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, ClassVar, Protocol

from ..agents._agent import Agent
from ..agents._context import Context
from ..agents._decorators import every, on, on_start, on_stop, rpc
from ..agents._supervision import Supervision
from ..errors import AgentBusError, ConfigurationError
from ..faults import LYING, Fault, PeerEvent
from ..peers import PeerId, StandingView
from ._codec import ShardReport, ShardStatus, ShardStatusRequest, from_report, to_status
from ._model import Finding, Progress, ShardConfig, ShardJob, parse_evidence
from ._scheduler import Desk

TICK_S = 0.05
"""Seconds between two looks at what there is to do."""


class Accuse(Protocol):
    """Takes accusations, such as `Detection.accuse`. Best effort; called again while the segment counts."""

    def __call__(self, kind: str, accused: PeerId, node: str, evidence: str) -> Awaitable[None] | None: ...


class ShardWorker(Agent):
    """Processes shards of a job that survives the loss of workers.

    A subclass implements `begin`, `step`, `snapshot` and `restore`. Their results must depend only on the shard's
    inputs. A subclass with an ``__init__`` that does not call this one must set `job`.

    Args:
        job: the job.
        config: the settings.
        standing: the standings of other workers, such as the `Healer`. By default all are trusted.
        accuse: takes accusations of wrong segments, such as `Detection.accuse`. By default they are logged.
    """

    # One that goes on after a failure would keep the shards that it can't do: it starts again, or is given up.
    supervision: ClassVar[Supervision] = Supervision()
    job: ShardJob
    config: ShardConfig = ShardConfig()
    standing: StandingView | None = None
    accuse: Accuse | None = None
    _desk: Desk[Any] | None = None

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

    # -- the work: to be written ----------------------------------------------------------------------------------

    def begin(self, shard: int) -> Any:
        """The state of a shard before its first input."""
        raise self._unwritten()

    def step(self, state: Any, batch: bytes) -> bytes:
        """Processes one input: changes the state, and returns the result. Do not use a clock, random numbers or I/O."""
        raise self._unwritten()

    def snapshot(self, state: Any) -> bytes:
        """The state as bytes: the same bytes for the same state."""
        raise self._unwritten()

    def restore(self, data: bytes) -> Any:
        """The state from a snapshot. Continuing from it must give exactly the results of continuing without it."""
        raise self._unwritten()

    def _unwritten(self) -> NotImplementedError:
        return NotImplementedError(f"{type(self).__name__} is a ShardWorker: write begin, step, snapshot and restore")

    # -- asked and told --------------------------------------------------------------------------------------------

    @property
    def held(self) -> tuple[int, ...]:
        """The shards that this worker holds."""
        return self._desk.held if self._desk else ()

    def progress(self) -> list[Progress]:
        """The progress of each shard, as this worker knows it."""
        return self._desk.progress() if self._desk else []

    def lag_s(self) -> dict[int, float]:
        """For each shard with waiting input: for how many seconds nothing was committed, by this worker's clock.
        Compare these values to find slow workers; `Progress.holder` tells the holder."""
        return self._desk.lag_s() if self._desk else {}

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        """Processes an accused segment again. Returns `CONFIRMED` if it is wrong, and the accused has committed it.

        Args:
            kind: only ``"lying"`` can be reproduced.
            accused: the accused author.
            evidence: ``job/shard/sequence``.
        """
        named = parse_evidence(evidence)
        if self._desk is None or kind != LYING or named is None or named[0] != self.job.name:
            return Finding.UNKNOWN
        with suppress(AgentBusError):
            return await self._desk.reproduce(accused, named[1], named[2])
        return Finding.UNKNOWN

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def _start_shards(self, ctx: Context) -> None:
        if not isinstance(getattr(self, "job", None), ShardJob):
            raise ConfigurationError(
                f"{type(self).__name__}: set self.job to a ShardJob, or call super().__init__(job)"
            )
        self._desk = Desk(self, ctx, self.job, self.config, self.standing, self._accuse)
        await self._desk.open()

    @on_stop
    async def _stop_shards(self, ctx: Context) -> None:
        if self._desk is not None:
            await self._desk.close()

    @every(TICK_S)
    async def _tick_shards(self, ctx: Context) -> None:
        if self._desk is not None:
            await self._desk.tick(ctx.now())

    @on(ShardReport, topic="*.*")
    async def _hear_worker(self, report: ShardReport, ctx: Context) -> None:
        said_by_itself = (report.agent, report.epoch) == (ctx.sender, ctx.sender_epoch)
        if self._desk is not None and report.job == self.job.name and said_by_itself:
            self._desk.heard(from_report(report), ctx.now())

    @on(PeerEvent, topic="{node}")
    async def _hear_peer(self, event: PeerEvent, ctx: Context) -> None:
        if self._desk is not None:
            self._desk.nudge()

    @on(Fault, topic="{node}")
    async def _hear_fault(self, fault: Fault, ctx: Context) -> None:
        if self._desk is not None:
            self._desk.nudge()

    @rpc(ShardStatusRequest, ShardStatus)
    async def _tell_shards(self, request: ShardStatusRequest, ctx: Context) -> ShardStatus:
        return to_status(self.job.name, self.progress())

    async def _accuse(self, accused: PeerId, node: str, evidence: str) -> None:
        if self.accuse is not None:
            told = self.accuse(LYING, accused, node, evidence)
            if inspect.isawaitable(told):
                await told
