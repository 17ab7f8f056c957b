"""Tracks the age of running handlers and timers, and decides which of them are stuck.

Recording the start and the end of every handler would slow down the many that take microseconds. A worker therefore
only notes which message each task handles, and the node samples its busy workers once a second. A run that appears in
two samples has lasted for the time between them. Shorter runs do not matter, because no limit is that short.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import dropwhile
from math import inf
from typing import Literal, Protocol

from ..._concurrency._await_chains import await_chains, module_of, timeout_of, waits_for_lock
from ..._concurrency._tasks import cancel
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF, EverySpec, OnSpec, RpcSpec
from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...observability._counters import Counters

SAMPLE_S = 1.0
MIN_LIMIT_S, FACTOR = 30.0, 5.0
"""Without a declared limit, a run may take `FACTOR` times the longest earlier run, and at least this long."""
FIRST_LIMIT_S, FIRST_PERIODS = 3600.0, 10
"""The limits of a handler and of a timer that have never succeeded."""
GRACE_S = 10.0
"""The time that a handler gets to react to its cancellation at a deadline."""
PERIOD_S, PERIOD_RUNS = 86400.0, 100
"""A history covers two periods, each with at least this many seconds and successful runs."""
OUTLIER_S, OUTLIER_RUNS = 600.0, 20
"""The only overdue run of a period may have been an outage. It counts only for this many seconds and runs."""

Kind = Literal["event", "durable", "request", "job", "stream", "timer"]
Run = tuple[asyncio.Task[None], Inbound | None, int]
"""A task, the frame that it handles, and a number that differs between the runs for that frame."""


@dataclass(slots=True)
class RunHistory:
    """The longest recent run of one behavior. Old runs are forgotten, so that an outage does not raise a limit forever.

    Attributes:
        of_copies_s: The longest run that healing has found on other nodes, or None if none has succeeded there.
    """

    of_copies_s: float | None = None
    _current_s: float = 0.0
    _previous_s: float = 0.0
    _period_end: tuple[float, int] = (-inf, 0)
    _outlier_s: float = 0.0
    _outlier_end: tuple[float, int] | None = None

    @property
    def longest_s(self) -> float:
        return max(self._current_s, self._previous_s, self._outlier_s if self._outlier_end else 0.0)

    @property
    def limit_s(self) -> float:
        """The time after which a run is unusually long."""
        return max(MIN_LIMIT_S, FACTOR * self.longest_s, FACTOR * (self.of_copies_s or 0.0))

    def add(self, took_s: float) -> None:
        """Record a run that has ended."""
        self._current_s = max(self._current_s, took_s)

    def add_overdue(self, took_s: float, now: float, handled: int) -> None:
        """Record a run that has ended after its limit."""
        if self._outlier_s:
            self.add(max(took_s, self._outlier_s))
        else:
            self._outlier_s, self._outlier_end = took_s, (now + OUTLIER_S, handled + OUTLIER_RUNS)

    def advance(self, now: float, handled: int) -> None:
        """Start the next period if the current one is over."""
        if self._outlier_end and now >= self._outlier_end[0] and handled >= self._outlier_end[1]:
            self._outlier_end = None
        if now >= self._period_end[0] and handled >= self._period_end[1]:
            self._previous_s, self._current_s = self._current_s, 0.0
            self._outlier_s = self._outlier_s if self._outlier_end else 0.0
            self._period_end = now + PERIOD_S, handled + PERIOD_RUNS


class RunSource(Protocol):
    """A worker or a timer. It calls `RunningHandlers.watch` when it starts a task and `sampled` is false."""

    host: AgentView
    counters: Counters
    sampled: bool

    @property
    def spec(self) -> OnSpec | RpcSpec | EverySpec: ...
    @property
    def history(self) -> RunHistory: ...
    @property
    def holds_up_work(self) -> bool: ...
    @property
    def busy(self) -> bool: ...
    def runs(self) -> Iterable[Run]: ...


class RunningHandler:
    """One run of a handler or a timer.

    Attributes:
        age_s: The seconds since the first sample that contained the run.
        own_s: The part of the age that counts against the limit. It leaves out waits inside agentbus, which have their
            own timeouts, and times in which the whole process did not run.
        stuck: Whether the run is reported. An unusually long run that blocks work is reported before it is `overdue`.
        handled_before: The successes of the behavior at the first sample.
        is_plain_timer: Whether the run is a tick that holds up no other work, and that nothing would repeat.
    """

    def __init__(self, source: RunSource, run: Run, *, is_exclusive: bool = False) -> None:
        self.source, self.history = source, source.history
        self.task, self.inbound, self.index = run
        self.agent, self.behavior = source.host.name, source.spec.name.removeprefix(TURNS_OF)
        self.kind: Kind = _kind_of(source.spec, self.inbound)
        self.age_s = self.own_s = self._own_timeout_s = 0.0
        self.is_plain_timer = self.kind == "timer" and not is_exclusive
        self.stuck = False
        self.handled_before = source.counters.handled
        self._declared_s = source.spec.stuck_after_s or self._timeout_s()

    def _timeout_s(self) -> float | None:
        spec = self.source.spec
        if isinstance(spec, EverySpec) or self.inbound is None:
            return None
        if self.kind == "stream":  # Each chunk extends its deadline.
            return inf
        timeouts = [getattr(each, "__agentbus_timeout_s__", 0.0) for each in self.source.host.middleware_of(spec)]
        if isinstance(spec, RpcSpec) and self.inbound.frame.deadlines_ms:
            timeouts.append(self.inbound.frame.deadlines_ms[self.index] / 1000)
        return min((each + GRACE_S for each in timeouts if each), default=inf if self.kind == "job" else None)

    @property
    def declared(self) -> bool:
        """Whether the limit comes from `stuck_after_s` or a deadline, and not from the history."""
        return self._declared_s is not None

    @property
    def limit_s(self) -> float:
        """The seconds after which the run is stuck."""
        if self._declared_s is not None:
            return self._declared_s
        spec, limit_s = self.source.spec, max(self.history.limit_s, self._own_timeout_s)
        if isinstance(spec, EverySpec):
            return limit_s if self.source.counters.handled else max(limit_s, FIRST_PERIODS * spec.period_s)
        return max(limit_s, FIRST_LIMIT_S) if self._is_first else limit_s

    @property
    def _is_first(self) -> bool:
        return not (self.declared or self.source.counters.handled or self.index) and self.history.of_copies_s is None

    @property
    def overdue(self) -> bool:
        """Whether the run has exceeded its limit."""
        return self.own_s > self.limit_s

    def stack(self) -> list[str]:
        """Return the calls from the handler to the line at which it waits. They contain no values."""
        frames = next(await_chains(self.task))
        own = list(dropwhile(lambda frame: module_of(frame).startswith("agentbus."), frames))
        return [f"{each.f_code.co_filename}:{each.f_lineno} in {each.f_code.co_name}" for each in own or frames]

    def waits_in(self) -> list[str]:
        """Return the modules of agentbus in which the run waits. A function of `Context.work` is the user's code."""
        frames = (chain[-1] for chain in await_chains(self.task) if chain)
        modules = (module_of(frame) for frame in frames if frame.f_code.co_qualname != "Executor.work")
        return [each for each in modules if each.startswith("agentbus.")]

    def waits_for_lock(self) -> bool:
        """Return whether the run waits for a lock, which another run may hold."""
        return waits_for_lock(self.task)

    @property
    def may_run_long(self) -> bool:
        """Whether the run is within a limit that is higher than that of a quick handler."""
        return self.limit_s > MIN_LIMIT_S and not self.overdue

    def advance(self, elapsed_s: float) -> None:
        """Add the time since the previous sample."""
        self.age_s += elapsed_s
        if not self.declared and (ends_s := timeout_of(self.task)) is not None:
            self._own_timeout_s = max(self._own_timeout_s, ends_s - self.task.get_loop().time() + GRACE_S)
        limit_s = self.limit_s
        # A deadline includes all waits. Not reading those stacks keeps thousands of open requests cheap.
        if (self.declared and self.source.spec.stuck_after_s is None) or limit_s == inf or not self.waits_in():
            self.own_s += min(elapsed_s, 2 * SAMPLE_S)
        blocks = not self.declared and self.own_s > self.history.limit_s and (self.stuck or self.source.holds_up_work)
        self.stuck = blocks or self.own_s > limit_s


def _kind_of(spec: OnSpec | RpcSpec | EverySpec, inbound: Inbound | None) -> Kind:
    if isinstance(spec, EverySpec) or inbound is None:
        return "timer"
    if isinstance(spec, RpcSpec):
        return "stream" if spec.parts else "request" if inbound.engagement is None else "job"
    return "stream" if spec.name.startswith(TURNS_OF) else "durable" if spec.durable else "event"


class RunningHandlers:
    """The running handlers and timers of one node: ``bus.shared(RunningHandlers)``.

    Attributes:
        on_stuck: Functions that are called with each run when it becomes stuck.
        queued: The tasks whose handlers have not started, because they wait for an agent's other transactions.
        exclusive: The tasks that have left `queued`, and for which those transactions now wait.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._sources: list[RunSource] = []
        self._runs: dict[asyncio.Task[None], RunningHandler] = {}
        self._sampled_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.on_stuck: list[Callable[[RunningHandler], None]] = []
        self.queued: set[asyncio.Task[object] | None] = set()
        self.exclusive: set[asyncio.Task[object] | None] = set()

    def watch(self, source: RunSource) -> None:
        """Sample a source until it is idle."""
        source.sampled = True
        if not source.host.agent.__agentbus_service__:
            self._sources.append(source)
            self._schedule()

    def of(self, agent: str | None = None) -> list[RunningHandler]:
        """Take a sample, and return the runs of one agent or of all agents, with the oldest first."""
        self._sample()
        return sorted((run for run in self.latest if agent in (None, run.agent)), key=lambda run: -run.age_s)

    @property
    def latest(self) -> Iterable[RunningHandler]:
        """The runs of the last sample."""
        return self._runs.values()

    @property
    def sources(self) -> Iterable[RunSource]:
        """The workers and timers that may be running a handler."""
        return self._sources

    def stuck(self, agent: str | None = None) -> list[RunningHandler]:
        """Return the runs that were stuck at the last sample."""
        return [run for run in self.latest if run.stuck and agent in (None, run.agent)]

    async def aclose(self) -> None:
        """Stop sampling."""
        cancel(self._timer)

    def _schedule(self) -> None:
        if self._timer is None and self._sources and not self._bus.closed:
            self._timer = self._bus.loop.call_later(SAMPLE_S, self._tick, context=contextvars.Context())

    def _tick(self) -> None:
        self._timer = None
        try:
            self._sample()
        finally:
            self._schedule()

    def _sample(self) -> None:
        now = self._bus.loop.time()
        elapsed_s, self._sampled_s = now - self._sampled_s, now
        before, self._runs = self._runs, {}
        were_stuck = {run for run in before.values() if run.stuck}
        for source in self._sources:
            source.sampled = source.busy
            for task, inbound, index in source.runs():
                if task in self.queued:
                    continue
                run = before.get(task)
                if run is not None and run.inbound is inbound and run.index == index:
                    before.pop(task).advance(elapsed_s)
                else:
                    run = RunningHandler(source, (task, inbound, index), is_exclusive=task in self.exclusive)
                    run.history.advance(now, source.counters.handled)
                self._runs[task] = run
        self._sources = [source for source in self._sources if source.sampled]
        for ended in before.values():
            if ended.task.cancelling():
                continue
            if ended.stuck:
                ended.history.add_overdue(ended.own_s, now, ended.source.counters.handled)
            else:
                ended.history.add(ended.own_s)
        for run in self.stuck():
            for callback in self.on_stuck if run not in were_stuck else ():
                callback(run)
