"""The base runner of singletons and checkpointed agents. One copy works at a time, and callers wait for the next.

A release that has converted the checkpoint must not save it before its whole node has started, because the previous
release could not continue if a later agent failed. Until then, the agent holds back its messages and timers.
`_start_hook_access` makes the exceptions that the start hooks of later agents need.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ..._concurrency._tasks import cancel, spawn
from ...agents._agent import Agent, has_checkpoints
from ...agents._agent_and_node_views import NodeView
from ...agents._supervision import Supervision
from ...errors import AgentStopped, Busy, Conflict
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import STANDBY_TYPE, HandoverStatus, NotStarted, StandbyQuery, full_name
from ...messaging._ports._sending_port import Port
from ...transports._interface import Subscription, has_custom_permissions
from .._behaviors._behavior_worker import answer
from .._singletons._unsaved_events import UnsavedEvents
from ._agent_runner import AgentRunner
from ._handover import CheckpointHandover
from ._request_redirector import RequestRedirector
from ._start_hook_access import StartHookAccess


class ExclusiveRunner(AgentRunner):
    """The base of `SingletonRunner` and `HandoverRunner`. The arguments are those of `AgentRunner`."""

    __slots__ = ("_early_save", "_handover", "_hook_access", "_node_has_started", "_standby", "redirector")

    def __init__(self, node: NodeView, port: Port, agent: Agent, supervision: Supervision | None = None) -> None:
        super().__init__(node, port, agent, supervision)
        self._handover = CheckpointHandover(self, self._handover_status) if has_checkpoints(agent) else None
        self._standby: list[Subscription] = []
        self.redirector = RequestRedirector(self)
        self._node_has_started = False
        self._hook_access: StartHookAccess | None = None  # set while a converted checkpoint is held back
        self._early_save: asyncio.Task[None] | None = None

    def refusal(self, text: str) -> Busy:
        return super().refusal(text) if self.state == "running" and self._hook_access is None else NotStarted(text)

    def _handover_status(self, take_over: bool) -> HandoverStatus.State:
        if self.state == "stopping":
            return HandoverStatus.STATE_SAVING
        has_started = self._node_has_started and self.state == "running"
        return HandoverStatus.STATE_RUNNING if has_started else HandoverStatus.STATE_STARTING

    def _end_handover(self) -> None:
        if self._handover is not None:
            self._handover.close()

    # -- a converted checkpoint ------------------------------------------------------------------------------------

    async def _begin_saving(self, unsaved: UnsavedEvents) -> None:
        if not self._hold_back_if_converted(unsaved):
            await unsaved.begin()

    def _resume_saving(self, unsaved: UnsavedEvents) -> None:
        if not self._hold_back_if_converted(unsaved):
            super()._resume_saving(unsaved)

    def _hold_back_if_converted(self, unsaved: UnsavedEvents) -> bool:
        # An agent with a gate of its own, such as a voter, is already rebuilding its state from messages.
        if self._node_has_started or not unsaved.converted or self.gate is not None:
            return False
        self.close_gate("waits for the other agents of its node", exempt="")
        self._hook_access = StartHookAccess(self, self._save_early)
        self._offer_to_stand_by(True)
        return True

    def _save_early(self) -> None:
        if self._early_save is None and self._hook_access is not None:
            self._hook_access.close()
            # After a failure, `node_started` tries again.
            self._early_save = spawn(self._save_converted(), f"{self.name}: save", expected=Exception)

    async def node_started(self) -> None:
        if self._early_save is not None:
            await asyncio.wait([self._early_save])
        await self._save_converted()
        self._node_has_started = True

    async def _save_converted(self) -> None:
        if self._hook_access is not None and self.unsaved is not None and self.state == "running":
            self._hook_access.close()
            with suppress(Conflict):  # A copy that started at the same time has superseded this one.
                await self.unsaved.begin()
            self._stop_holding_back()

    def _stop_holding_back(self) -> None:
        if self._hook_access is not None:
            self._hook_access.close()
            self._hook_access = None
            if self.gate is not None:
                self.gate.open()

    # -- ending ----------------------------------------------------------------------------------------------------

    async def _run_stop_hooks(self) -> None:
        cancel(self._early_save)
        self._stop_holding_back()
        await super()._run_stop_hooks()

    def _give_up(self, error: AgentStopped, *, escalate: bool, tell: bool = True) -> None:
        self._end_handover()
        super()._give_up(error, escalate=escalate, tell=tell)

    @property
    def redirects_when_stopped(self) -> bool:
        """Whether a stop that begins now opens the redirector."""
        return self.state in ("starting", "running")

    def begin_stop(self) -> None:
        self._offer_to_stand_by(False)
        if self.redirects_when_stopped:
            self.redirector.open()
        super().begin_stop()

    def abort(self) -> None:
        super().abort()
        self.redirector.close()
        cancel(self._early_save)
        self._stop_holding_back()
        self._offer_to_stand_by(False)
        self._end_handover()

    # -- callers that wait for a holder ----------------------------------------------------------------------------

    def _offer_to_stand_by(self, offer: bool) -> None:
        """Starts or stops answering `StandbyQuery`, which tells a caller that its request is worth sending again."""
        bus = self.port.bus
        if offer and not self._standby:
            subjects = [bus.subjects.agent(self.name, STANDBY_TYPE)]
            if not has_custom_permissions(bus.transport):
                subjects += [bus.subjects.standby(full_name(spec.type)) for spec in self.behaviors.rpc]
            self._standby = [bus.listen(each, self._answer_query, STANDBY_TYPE, "standby") for each in subjects]
        elif not offer:
            for subscription in self._standby:
                subscription.drain()  # A caller would take an unanswered query to mean that no standby exists.
            self._standby = []

    def _answer_query(self, inbound: Inbound) -> None:
        for index in range(len(inbound.frame.payloads)):
            answer(self, inbound, index, StandbyQuery())
