"""Reports the problems that raise no exception in a handler: failing calls, stuck handlers and a blocked event loop.

A node logs each problem once, and lists it in its metrics and discovery replies while it lasts. Those replies are
unsigned, and observers can read them. They therefore feed only reports, and stacks and error messages go to the
history instead, which only operators can read.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from .._concurrency._tasks import cancel
from ..messaging._bus import Bus
from ..messaging._durable._realm_event_history import HistoryWriter
from ..messaging._requests._call_outcomes import MAX_TARGETS, SAMPLE_S, SUCCESS, TargetOutcomes
from ._behaviors._running_handlers import RunningHandler, RunningHandlers
from ._clock_check import ClockCheck
from ._discovery_protocol import NodeProblem
from ._lifecycle._agent_runner import AgentRunner
from ._loop_watchdog import Frames, callback_frames, unwatch_loop, watch_loop

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

OVER_S = 60.0
"""A problem that returns within this many seconds is the same problem, and is not logged again."""
MAX_FRAMES = 40

Key = tuple[str, str, str, str]


@dataclass(slots=True)
class _Episode:
    """A problem, with the loop times of its start and of its latest occurrence."""

    problem: NodeProblem
    since_s: float
    seen_s: float


class ProblemReporter:
    """Follows the problems of one node. Its timer runs only while something is wrong.

    Use it as ``bus.shared(ProblemReporter)``.

    Attributes:
        sources: Functions that list further problems, by the name of the agent that has found them.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.sources: dict[str, Callable[[], Iterable[NodeProblem]]] = {}
        self._handlers = bus.shared(RunningHandlers)
        self._episodes: dict[Key, _Episode] = {}
        self._sampled: OrderedDict[TargetOutcomes, None] = OrderedDict()
        self._block: NodeProblem | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._context = copy_context()
        self._closed = False

    def open(self, log: FilteringBoundLogger, agents: Mapping[str, AgentRunner]) -> None:
        """Start watching. `agents` is a live mapping of the node's agents."""
        self._log, self._agents = log, agents
        self._bus.calls.outcomes.on_failure = self._call_failed
        self._handlers.on_stuck.append(self._handler_stuck)
        watch_loop(self._bus.loop, self)

    def close(self) -> None:
        self._closed = True
        cancel(self._timer)
        unwatch_loop(self._bus.loop, self)

    def current(self) -> list[NodeProblem]:
        """Return the problems. A block or a stuck handler stays for `OVER_S`, because it may end between two polls."""
        now_s = self._bus.loop.time()
        sources = (self._bus.shared(ClockCheck).reports, *self.sources.values())
        return [problem for source in sources for problem in source()] + [
            replace(each.problem, for_s=now_s - each.since_s)
            for each in self._episodes.values()
            if each.problem.count or each.problem.kind != "calls"
        ]

    def call_counts(self) -> Iterator[tuple[tuple[str, str, str], int]]:
        """Yield the number of the node's calls for each target, type and outcome."""
        for (target, kind), each in self._bus.calls.outcomes.targets.items():
            for outcome, count in {SUCCESS: each.successes, **each.errors}.items():
                yield (target, kind, outcome), count

    def _note(self, problem: NodeProblem, *, text: str = "", stack: str = "") -> bool:
        """Record an occurrence of a problem, and return whether the problem is new."""
        now_s, known = self._bus.loop.time(), self._episodes.get(problem.key)
        self._episodes[problem.key] = _Episode(problem, known.since_s if known else now_s - problem.for_s, now_s)
        self._schedule()
        if known is None:
            place = {"agent": problem.agent, "behavior": problem.subject, "error_type": problem.outcome}
            self._bus.shared(HistoryWriter).add(problem.kind, **place, count=problem.count, text=text, stack=stack)
        return known is None

    def _schedule(self) -> None:
        if self._timer is None and not self._closed and (self._sampled or self._episodes):
            self._timer = self._bus.loop.call_later(SAMPLE_S, self._review, context=self._context)

    def _review(self) -> None:
        self._timer, now_s = None, self._bus.loop.time()
        stuck = Counter(("stuck", each.agent, each.behavior, "") for each in self._handlers.stuck())
        for key, episode in self._episodes.items():
            if episode.problem.kind != "blocked":
                episode.problem = replace(episode.problem, count=stuck[key])
            if stuck[key]:
                episode.seen_s = now_s
        self._sampled = OrderedDict.fromkeys(target for target in self._sampled if target.sample(now_s))
        for target in self._sampled:
            self._report_calls(target)
        self._episodes = {key: each for key, each in self._episodes.items() if now_s - each.seen_s < OVER_S}
        self._schedule()

    def _call_failed(self, target: TargetOutcomes) -> None:
        self._sampled[target] = None
        self._sampled.move_to_end(target)
        if len(self._sampled) > MAX_TARGETS:
            self._sampled.popitem(last=False)[0].end_sampling()
        self._schedule()

    def _report_calls(self, target: TargetOutcomes) -> None:
        if (failing := target.failing) is None:
            return
        if failing.outcome in ("DeadlineExceeded", "NoBids", "Unauthorized"):
            self._bus.shared(ClockCheck).calls_fail()
        problem = NodeProblem(
            kind="calls",
            agent=target.target,
            subject=target.type_name,
            outcome=failing.outcome,
            count=failing.failures,
            calls=failing.calls,
            caller=target.caller,
            responder=failing.responder,
        )
        if self._note(problem, text=target.texts[failing.outcome]):
            self._log.warning(
                "most calls fail",
                to=target.target or failing.responder or "any agent",
                type=target.type_name,
                outcome=failing.outcome,
                failed=failing.failures,
                calls=failing.calls,
                error=target.texts[failing.outcome],
            )

    def _handler_stuck(self, handler: RunningHandler) -> None:
        problem = NodeProblem(kind="stuck", agent=handler.agent, subject=handler.behavior, count=1, for_s=handler.age_s)
        stack = "\n".join(handler.stack()[-MAX_FRAMES:])
        if self._note(problem, stack=stack):
            self._log.warning(
                "a handler is stuck",
                agent=handler.agent,
                behavior=handler.behavior,
                kind=handler.kind,
                seconds=round(handler.age_s),
                remedy="give the call a timeout, or declare stuck_after_s= if the handler may take this long",
                exception=stack,  # Every log format prints this field on separate lines.
            )

    def loop_blocked(self, frames: Frames) -> None:
        """Log the blocking code. This runs in the watchdog's thread."""
        self._block = None
        if not self._agents and not self._bus.calls.open:  # A script may block while nothing depends on its node.
            return
        place = self._running_behavior(frames)
        problem = NodeProblem(kind="blocked", agent=place.get("agent", ""), subject=place.get("behavior", ""))
        self._block = problem if self._bus.settled.is_set() else None  # A node that still starts has no work yet.
        if problem.key not in self._episodes:
            remedy = "run blocking code with `await ctx.work(function)`"
            self._log.warning("the event loop is blocked", **place, remedy=remedy, exception=_format(frames))

    def blocking_code(self, thread: int) -> dict[str, str]:
        """Return the stack of the event loop's thread, with its agent and behavior if they are known."""
        frames = callback_frames(thread)
        return {**self._running_behavior(frames), "stack": _format(frames)}

    def killed_while_blocked(self, text: str, agent: str = "", behavior: str = "", stack: str = "") -> None:
        """Report the `blocking_code` of this node's previous process."""
        self._note(NodeProblem(kind="blocked", agent=agent, subject=behavior, count=1), text=text, stack=stack)

    def _running_behavior(self, frames: Frames) -> dict[str, str]:
        """Find the agent by the running task, or by its methods in the stack if a handler has started that task."""
        task, runners = asyncio.current_task(self._bus.loop), dict(self._agents)
        with suppress(RuntimeError):  # The loop has resumed, and has changed an agent's tasks.
            for name, runner in runners.items():
                if task is not None and runner.runs(task):
                    behavior = task.get_name().rpartition(".")[2]
                    return {"agent": name} | ({"behavior": behavior} if behavior.isidentifier() else {})
        classes = {name: f"{type(runner.agent).__qualname__}." for name, runner in runners.items()}
        owners = [
            name for name, kind in classes.items() if any(code.co_qualname.startswith(kind) for code, _ in frames)
        ]
        return {"agent": owners[0]} if len(owners) == 1 else {}

    def loop_resumed(self, frames: Frames, blocked_s: float) -> None:
        if (problem := self._block) is not None:
            known = self._episodes.get(problem.key)
            problem = replace(problem, count=1 + (known.problem.count if known else 0), for_s=blocked_s)
            self._note(problem, text=f"The event loop was blocked for {blocked_s:.0f} s.", stack=_format(frames))


def _format(frames: Frames) -> str:
    return "\n".join(f"{code.co_filename}:{line} in {code.co_name}" for code, line in frames[-MAX_FRAMES:])
