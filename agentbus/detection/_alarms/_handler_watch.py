"""Read the counters of a node's handlers at fixed times, so that `Alarms` adds nothing to the path of a message.

All nodes end their intervals at the same times of the clock, and publish their calls. Half an interval later, each node
scores the sums. A wrong clock only moves a node's calls into a neighboring interval.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import NamedTuple

from ..._lowlevel import node_local
from ..._lowlevel.handlers import AgentRunner, application_handlers, default_name_of, runners_of
from ..._lowlevel.workers import RunningHandler, RunningHandlers
from ...agents._handler_context import Context
from ...errors import DeadlineExceeded, NotConnected
from ._codec import HandlerCalls
from ._handler_streams import INTERVAL_S, HandlerMetrics, HandlerWork
from ._model import Reading

PUBLISH_S = 0.5
MAX_NAMES = 10
"""If a node has more agents of one class, they count as copies."""
AGENTS_AT_ONCE = 100
"""The number of agents that are read in one loop iteration."""
HANG_FACTOR = 10.0
"""A call hangs after this many times the longest usual mean."""


class HandlerTotals(NamedTuple):
    """The counters of one handler since its agent was added."""

    calls: int = 0
    errors: int = 0
    busy_s: float = 0.0
    is_shared: bool = True
    trigger: str = ""


class HandlerWatch:
    """Feeds the `metrics` of one node."""

    def __init__(self, metrics: HandlerMetrics) -> None:
        self.metrics = metrics
        self._totals: dict[AgentRunner, dict[str, HandlerTotals]] = {}  # at the end of the last interval
        self._half: int | None = None  # the number of the current half of an interval
        self._ends = 0  # the number of intervals in a row that have ended on time

    async def poll(self, ctx: Context) -> None:
        """End an interval or score the rates, if either is due."""
        half, previous = int(2 * ctx.clock() / INTERVAL_S), self._half
        if half == previous:
            return
        self._half = half
        if previous != half - 1:  # The process has started or was paused, or the clock has jumped.
            self._ends = 0
        if half % 2 and previous is not None:
            self.metrics.observe_rates(ctx.clock(), ctx.now(), is_complete=self._ends > 1)
            return
        self._ends += previous == half - 1
        work, had_room = await self._read(ctx), not self.metrics.refused
        self.metrics.add_own(work, ctx.clock(), ctx.now())
        if had_room and self.metrics.refused:
            ctx.log.error(
                "some handlers are not watched, because the node has too many metrics",
                handler=min(self.metrics.refused),
                remedy="spread the agents over more nodes",
            )
        await _publish_calls(work, ctx)

    async def hand_over(self, ctx: Context) -> None:
        """Publish the calls of the last interval, which a stop ends early."""
        await _publish_calls(await self._read(ctx), ctx)

    async def _read(self, ctx: Context) -> dict[str, HandlerWork]:
        """Return the work since the last call, by ``AGENT.METHOD``."""
        names = _stable_names(runners_of(ctx))
        self._totals = {runner: self._totals.get(runner, {}) for runner in names}
        work: dict[str, HandlerWork] = {}
        for number, (runner, agent) in enumerate(names.items(), 1):
            earlier = self._totals.get(runner, {})
            self._totals[runner] = _totals_of(runner)
            triggers = Counter(each.trigger for each in self._totals[runner].values())
            for method, new in self._totals[runner].items():
                old = earlier.get(method, HandlerTotals())
                handler = f"{agent}.{method}"
                role = f"{agent}/{new.trigger}" if new.trigger and triggers[new.trigger] == 1 else handler
                done = work.setdefault(handler, HandlerWork(role=role, is_shared=new.is_shared, copies=0))
                done.copies += 1
                done.calls += new.calls - old.calls
                done.errors += new.errors - old.errors
                done.busy_s += new.busy_s - old.busy_s
            if number % AGENTS_AT_ONCE == 0:
                await asyncio.sleep(0)
        self.metrics.agents = set(names.values())
        by_name = {runner.name: agent for runner, agent in names.items()}
        for run in node_local(ctx, RunningHandlers).latest:
            handler = f"{by_name.get(run.agent)}.{run.behavior}"
            if handler in work and not work[handler].hang:
                work[handler].hang = self._hang(handler, run)
        return work

    def _hang(self, handler: str, run: RunningHandler) -> Reading | None:
        """Prefer the profile to the run's own limit, which knows only this process, and is infinite for a turn."""
        streams, limit_s = self.metrics.handlers.get(handler), run.limit_s
        usual_s = streams.duration.usual_high if streams else None
        if usual_s is not None and not (run.declared and limit_s < inf):
            limit_s = max(run.history.limit_s, HANG_FACTOR * usual_s)
        if run.own_s <= limit_s or run.source.counters.handled > run.handled_before:
            return None
        return Reading(round(run.age_s), 0.0, limit_s)


async def _publish_calls(work: Mapping[str, HandlerWork], ctx: Context) -> None:
    shared = {f"{handler} {done.role}": done.calls for handler, done in work.items() if done.is_shared}
    if calls := {key: count for key, count in shared.items() if count > 0}:
        with suppress(NotConnected, DeadlineExceeded):
            await ctx.publish(HandlerCalls(node=ctx.node, calls=calls), timeout_s=PUBLISH_S)


def _totals_of(runner: AgentRunner) -> dict[str, HandlerTotals]:
    """Return the totals by method. A method with several decorators has counters for each of them."""
    totals: dict[str, HandlerTotals] = {}
    for method, counters, is_shared, trigger in application_handlers(runner):
        others = totals.get(method, HandlerTotals())
        errors = counters.errors + counters.expired
        calls = counters.handled + errors
        totals[method] = HandlerTotals(
            others.calls + calls,
            others.errors + errors,
            others.busy_s + counters.busy_s,
            is_shared,
            max(others.trigger, trigger),
        )
    return totals


def _stable_names(runners: list[AgentRunner]) -> dict[AgentRunner, str]:
    """Name each agent after its class, if its own name is likely to differ between copies or deployments."""
    by_class = defaultdict[str, list[AgentRunner]](list)
    for runner in runners:
        by_class[default_name_of(runner.agent)].append(runner)
    return {
        runner: kind if len(copies) > MAX_NAMES or _is_generated(runner) else runner.name
        for kind, copies in by_class.items()
        for runner in copies
    }


def _is_generated(runner: AgentRunner) -> bool:
    return runner.agent.named_after_node or any(map(str.isdigit, runner.name))
