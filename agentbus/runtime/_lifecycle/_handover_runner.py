"""The state machine of an agent with checkpoints that is not a singleton. The copy that started last does the work.

In a rolling upgrade, the old copy stops and saves before the new copy loads. The old copy then stands by. It becomes
superseded when the new copy's node has started, and continues from the checkpoint if that start fails.

A superseded copy also continues if no other copy remains. An old copy that restarts during a deployment supersedes the
new copy, and is then stopped.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ..._concurrency._tasks import cancel
from ...errors import AgentBusError, AgentStopped, error_text
from ...messaging._encoding._serialization import HandoverStatus
from .._behaviors._task_errors import settle
from ._agent_runner import HOOK_S
from ._exclusive_runner import ExclusiveRunner
from ._handover import QUERY_S, CheckpointHandover
from ._nested_calls import finish_with_nested_calls
from ._request_redirector import open_ahead, overlap_subscriptions

IDLE_S = 60.0
"""A copy that has handed over logs an error unless its deployment stops it within this many seconds."""


class HandoverRunner(ExclusiveRunner):
    """Runs an agent until a newer copy asks for its checkpoints."""

    _idle_report: asyncio.TimerHandle | None = None  # See `IDLE_S`.
    _handing_over = False

    @property
    def _queries(self) -> CheckpointHandover:
        assert self._handover is not None
        return self._handover

    async def _bring_up(self, *, rebuild: bool) -> None:
        if not rebuild:
            await self._queries.take_over(self._policy.start_s, lambda: self._offer_to_stand_by(True))
            self._still_starting()
        self._queries.listen()
        await super()._bring_up(rebuild=rebuild)

    def _run(self) -> None:
        self.redirector.close()
        self._offer_to_stand_by(self._hook_access is not None)
        super()._run()

    async def node_started(self) -> None:
        await super().node_started()
        if self.state == "running":
            self._offer_to_stand_by(False)

    def _handover_status(self, take_over: bool) -> HandoverStatus.State:
        leaving = self._handing_over or self.ended or self.state == "stopping"
        # Two starting nodes may each need an agent of the other one, so a copy does not wait for its own node, unless
        # it has changes that it cannot save yet.
        can_save = self.state == "running" and not (self._hook_access is not None and self._hook_access.in_use)
        if take_over and (self._node_has_started or can_save) and not leaving:
            self._handing_over = True
            restart = self._lifecycle
            cancel(restart)
            self._become("restarting", draining=self.running)
            self._transition(self._hand_over(restart), "hand over")
        return HandoverStatus.STATE_SAVING if self._handing_over else super()._handover_status(take_over)

    async def _hand_over(self, restart: asyncio.Task[None] | None) -> None:
        self.log.info("a newer copy of this agent is starting, so this copy saves its state and stands by")
        self._offer_to_stand_by(True)
        await settle([restart] if restart else [], HOOK_S)
        await self._stand_by()

    async def _stand_by(self) -> None:
        while True:
            await self._stop_working()
            if self.ended:  # The last save has found that the new copy did not wait.
                return
            self._become("standby")
            if await self._queries.successor_has_started():
                self._become("restarting")
                self._idle_report = self.port.bus.loop.call_later(IDLE_S, self._report_if_idle)
                self.superseded()
                return
            self.log.warning("the newer copy of this agent has not started, so this copy continues")
            if await self._continue():
                return

    async def _stop_working(self) -> None:
        """Takes the steps of a graceful stop."""
        for ticker in self._tickers:
            ticker.end()
        await open_ahead(self.port.bus, [self.redirector])
        self.redirector.open()
        self._intake.end()
        await self._flush()  # The broker may already have assigned messages to this copy.
        self.refuse_waiting("a newer copy of its agent is taking over")
        await finish_with_nested_calls(self, self._node.drain_s)
        if not self.ended:
            self._become("restarting")
        self._interrupt()
        self.drop_waiting()
        await self._end_instance()
        self.drop_waiting()
        await self._flush()  # the acknowledgements of the saved events
        self._end_handover()

    async def _flush(self) -> None:
        with suppress(AgentBusError):
            await self.port.bus.transport.flush(timeout_s=QUERY_S)

    async def _continue(self) -> bool:
        """Starts a new instance from the checkpoint. Returns False if that needs another attempt."""
        self._handing_over = False
        cancel(self._idle_report)
        self._idle_report = None
        self._become("starting")
        for worker in self.workers.values():
            worker.reset()
        try:
            await self._bring_up(rebuild=True)
            await self._subscribe()
            await overlap_subscriptions(self.port.bus)  # `_run` closes the redirector.
            self._still_starting()
        except AgentStopped:
            self._offer_to_stand_by(False)
        except AgentBusError as error:
            self.log.warning("this copy could not continue, and will try again", error=error_text(error))
            self._handing_over = True
            return False
        else:
            self._run()
        return True

    def _report_superseded(self) -> None:
        if self._idle_report is None:
            super()._report_superseded()

    def _report_if_idle(self) -> None:
        self._idle_report = None
        if self.state == "superseded":
            self._report_superseded()

    def superseded(self) -> None:
        had_ended = self.ended
        super().superseded()
        if self.ended and not had_ended:
            self._offer_to_stand_by(False)
            self._end_handover()
            assert self._lifecycle is not None
            self._lifecycle.add_done_callback(self._instance_ended)

    def _instance_ended(self, _: asyncio.Task[None]) -> None:
        if self.state == "superseded":
            self._transition(self._resume_when_abandoned(), "resume")

    async def _resume_when_abandoned(self) -> None:
        await self._queries.until_abandoned()
        self.log.warning("the copy that took over from this one is gone, so this copy continues")
        self._offer_to_stand_by(True)
        if not await self._continue():
            await self._stand_by()

    async def end(self) -> None:
        cancel(self._idle_report)
        try:
            await super().end()
        finally:
            self._end_handover()
