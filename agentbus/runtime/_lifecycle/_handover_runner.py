"""The state machine of an agent with checkpoints that is not a singleton. The copy that started last does the work.

In a rolling upgrade, the old copy stops and saves before the new copy loads. The old copy then stands by. It becomes
superseded when the new copy's node has started, and continues from the checkpoint if that start fails.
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


class HandoverRunner(ExclusiveRunner):
    """Runs an agent until a newer copy asks for its checkpoints."""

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
        self._offer_to_stand_by(False)
        super()._run()

    def _handover_status(self, take_over: bool) -> HandoverStatus.State:
        leaving = self._handing_over or self.ended or self.state == "stopping"
        if take_over and self._node_has_started and not leaving:
            self._handing_over = True
            restart = self._lifecycle
            cancel(restart)
            self._become("restarting", draining=self.running)
            self._transition(self._hand_over(restart), "hand over")
        return HandoverStatus.SAVING if self._handing_over else super()._handover_status(take_over)

    async def _hand_over(self, restart: asyncio.Task[None] | None) -> None:
        self.log.info("a newer copy of this agent is starting, so this copy saves its state and stands by")
        self._offer_to_stand_by(True)
        await settle([restart] if restart else [], HOOK_S)
        while True:
            await self._stop_working()
            if self.ended:  # The last save has found that the new copy did not wait.
                return None
            self._become("standby")
            if await self._queries.successor_has_started():
                self._become("restarting")
                self.superseded()
                return None
            self.log.warning("the newer copy of this agent has not started, so this copy continues")
            try:
                return await self._continue()
            except AgentStopped:
                self._offer_to_stand_by(False)
                return None
            except AgentBusError as error:
                self.log.warning("this copy could not continue, and will try again", error=error_text(error))
                self._handing_over = True

    async def _stop_working(self) -> None:
        """Takes the steps of a graceful stop."""
        for ticker in self._tickers:
            ticker.end()
        self._intake.end()
        await self._flush()  # The broker may already have assigned messages to this copy.
        self.refuse_waiting("a newer copy of its agent is taking over")
        await settle(self.tasks(), self._node.drain_s)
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

    async def _continue(self) -> None:
        self._handing_over = False
        self._become("starting")
        for worker in self.workers.values():
            worker.reset()
        await self._bring_up(rebuild=True)
        await self._subscribe()
        self._run()

    def superseded(self) -> None:
        super().superseded()
        if self.ended:
            self._offer_to_stand_by(False)
            self._end_handover()

    async def end(self) -> None:
        try:
            await super().end()
        finally:
            self._end_handover()
