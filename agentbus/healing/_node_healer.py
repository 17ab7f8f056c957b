"""Connects `Remedies` to a healer, and to the healers of the other nodes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice

from .._concurrency._tasks import cancel_and_wait
from .._lowlevel import Withdrawal, has_one_holder, node_local
from .._lowlevel.workers import AgentRunner
from .._support._subjects import node_of
from ..agents._decorators import on, on_start, on_stop
from ..agents._handler_context import Context
from ..errors import AgentBusError
from ..faults import ERRING
from ._codec import AgentCopiesQuery, AgentCopiesReport, HealingAction, from_copies, to_copy
from ._diagnosis import Copies, CopyRecord
from ._model import Event, Perform, RestartAgent, Trouble
from ._remedies import STUCK, Remedies
from ._service import Healer

MAX_COPIES = 16
"""The maximum number of copies in one node's report."""


def _group_of(runner: AgentRunner) -> str:
    """Copies have the same behaviors. The candidates for one lease also have the same name."""
    behaviors = sorted(f"{name}:{worker.spec.type.DESCRIPTOR.full_name}" for name, worker in runner.workers.items())
    return " ".join([runner.name if has_one_holder(runner.agent) else "", *behaviors])


class RemedyingHealer(Healer):
    """A healer that also cancels the stuck handlers of its own node, and performs `RestartAgent`."""

    @on_start
    async def _begin_remedies(self, ctx: Context) -> None:
        self.remedies = Remedies(self, ctx)
        self._reports: dict[str, dict[tuple[str, int], CopyRecord]] = {}  # by the agent that has asked

    @on_stop
    async def _end_remedies(self, ctx: Context) -> None:
        await cancel_and_wait(*self.remedies.tasks)

    async def _step(self, event: Event, ctx: Context) -> None:
        if isinstance(event, Trouble) and event.kind == ERRING and event.life.epoch == ctx.epoch:
            self.remedies.convicted(event.life.agent)
        await super()._step(event, ctx)

    async def _perform(self, perform: Perform, ctx: Context) -> None:
        if isinstance(perform.action, RestartAgent):
            self.remedies.keeps_failing(perform.trouble)
        else:
            await super()._perform(perform, ctx)

    async def _hear_announcement(self, action: HealingAction, ctx: Context) -> None:
        decided_there = action.outcome == "restarting" and action.kind in (ERRING, STUCK)
        if decided_there and self._is_from(ctx, action.by, action.by_epoch):
            self._machine.note_restart(action.by, action.by_epoch, ctx.now())
        await super()._hear_announcement(action, ctx)

    def may_restart_node(self, trouble: Trouble, ctx: Context) -> bool:
        """Return whether the fleet can spare this node now."""
        return self._machine.may_restart(trouble, ctx.now())

    async def restart_node(self, trouble: Trouble, ctx: Context) -> None:
        """Restart this node."""
        await self._hosting.restart_now(trouble, ctx)

    async def copies_of(self, runner: AgentRunner, ctx: Context) -> Copies:
        """Return the records of an agent's copies that the other healers send within `turn_s`."""
        found = self._reports[runner.name] = {}
        try:
            query = AgentCopiesQuery(agent=runner.name, group=_group_of(runner), by=ctx.node, by_epoch=ctx.epoch)
            await ctx.publish(query)
            # Nodes that decide at different times can take each other's restarts into account.
            await asyncio.sleep(self.config.turn_s * ctx.rng.uniform(1, 2))
        finally:
            del self._reports[runner.name]
        return {name: copy for name, copy in found.items() if copy.behaviors.keys() == runner.workers.keys()}

    @on(AgentCopiesQuery)
    async def _report_copies(self, query: AgentCopiesQuery, ctx: Context) -> None:
        if query.by == ctx.node or not self._is_from(ctx, query.by, query.by_epoch):
            return
        runners = (each for each in node_local(ctx, Withdrawal).runners.values() if _group_of(each) == query.group)
        copies = {each.name: to_copy(self.remedies.record_of(each), ctx.now()) for each in islice(runners, MAX_COPIES)}
        if copies:
            with suppress(AgentBusError):
                report = AgentCopiesReport(agent=query.agent, copies=copies, by=ctx.node, by_epoch=ctx.epoch)
                await ctx.publish(report, topic=query.by)

    @on(AgentCopiesReport, topic="{node}")
    async def _receive_copies(self, report: AgentCopiesReport, ctx: Context) -> None:
        votes = self._electorate is None or self._electorate.votes(node_of(report.by), ctx.sender_key or None)
        if votes and report.agent in self._reports and self._is_from(ctx, report.by, report.by_epoch):
            self._reports[report.agent].update(from_copies(report, ctx.now()))
