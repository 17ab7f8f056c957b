"""Records the origin of each timer, so that `Simulation.skip` can distinguish application work from housekeeping."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from types import FrameType

from ..runtime._behaviors._background_tasks import PeriodicTask
from ..runtime._behaviors._mistake_warnings import is_built_in
from ._simulated_process import process_of

EXACT_PERIOD_S = 3600.0
"""`@every` timers with a shorter period miss ticks, because they would leave no time to skip."""
LOOP_WAITS = 100
LOOP_S = 300.0
SHORT_WAIT_S = 1800.0
"""A background task counts as a fast timer after a series of waits that are at most this long. The series must have
`LOOP_WAITS` waits, and last for `LOOP_S`."""
PAUSE_S = 1.5
"""A series ends if its task waits this long for something other than a timer, such as a queue."""
MAX_ANCESTORS = 16
LIVENESS_S = 60.0
"""The timers of agentbus up to this length serve heartbeats, leases and polls, so a jump must not affect them."""
_WRAPPERS = ("asyncio.", "agentbus._concurrency.", "agentbus.testing._simulation")
"""These modules set timers for their callers."""
_RETRY_MODULES = frozenset({"agentbus.entities._lane_tasks"})
"""These modules delay the next attempt at stored work. The broker delays all other attempts."""
_HANDLER_MODULES = frozenset(
    {
        "agentbus.agents._middleware",
        "agentbus.conversations.tools._outages",
        "agentbus.runtime._work._work_executor",
        "agentbus.agents._handler_context",
        "agentbus._turns._outage_waits",
        "agentbus._turns._sleeping",
    }
)
"""The waits of these modules are part of the user's handler."""
_PERIODIC_MODULE = PeriodicTask.__module__
_TURN_MODULES = frozenset({"agentbus._turns._waiting", "agentbus.entities._cron._scheduler"})
"""These modules poll until a turn is due. Their variable ``at_most_s`` holds the rest of that wait."""


class JumpRule(Enum):
    """The effect of a clock jump on a timer."""

    ON_TIME = auto()  # The jump ends before the timer is due.
    LATE = auto()  # The timer fires when the jump has passed its time.
    FROZEN = auto()  # The skipped time does not count for the timer.


@dataclass(frozen=True, slots=True)
class _Origin:
    """What the name of a module implies for the timers that it sets. `_origin_of` computes it once for each module."""

    module: str
    is_wrapper: bool
    is_internal: bool
    is_simulated: bool  # The module belongs to the simulation or to its broker.


@cache
def _origin_of(module: str) -> _Origin:
    return _Origin(
        module,
        is_wrapper=module.startswith(_WRAPPERS),
        is_internal=module.startswith("agentbus.") and module not in _HANDLER_MODULES,
        is_simulated=module.startswith(("agentbus.testing.", "agentbus.transports.")),
    )


_NO_ORIGIN = _origin_of("")
"""The origin of a timer whose task consists of a wrapper, such as `asyncio.sleep`."""


@dataclass(slots=True, eq=False)
class TaskTrace:
    """The data that all timers of one task share.

    Attributes:
        lineage: The numbers of the task, of the task that has started it, and of further ancestors.
        short_waits, began_s, ends_s: The length of the current series of waits, and its first and last loop time.
        awaiting: The trace of the task that awaits this task, for example through ``gather``. The waits of both
            tasks belong to one series.
    """

    lineage: tuple[int, ...] = ()
    short_waits: int = 0
    began_s: float = 0.0
    ends_s: float = 0.0
    awaiting: TaskTrace | None = None

    def child(self, number: int, *, is_detached: bool) -> TaskTrace:
        """Return the trace of a task that this task starts."""
        awaiting = None if is_detached else self.awaiting or self
        return TaskTrace((number, *self.lineage[:MAX_ANCESTORS]), awaiting=awaiting)

    def count_wait(self, now: float, delay_s: float) -> bool:
        """Record a wait in the user's code, and return whether the task counts as a fast timer."""
        if delay_s > SHORT_WAIT_S or now > self.ends_s + PAUSE_S:
            self.short_waits = 0
        if not self.short_waits:
            self.began_s = now
        self.short_waits += delay_s <= SHORT_WAIT_S
        self.ends_s = now + delay_s
        return self.short_waits > LOOP_WAITS and now - self.began_s > LOOP_S


class TracedTimer(asyncio.TimerHandle):
    """A timer that records its origin.

    Attributes:
        is_fast: Whether the timer's task counts as a fast timer. See `SHORT_WAIT_S`.
        lineage: The numbers of the task that has set the timer, and of the tasks that have started that task.
        owner: The trace of the task that has set the timer, or of the task that awaits that task.
        turn_wait_s: If the timer is one poll of a waiting or scheduled turn, the rest of the wait. Otherwise, None.
    """

    __slots__ = ("_delay_s", "_origin", "_periodic", "_set_s", "is_fast", "lineage", "owner", "turn_wait_s")

    def trace(self, frame: FrameType | None, now: float, task: TaskTrace) -> None:
        """Record the origin of a new timer. `frame` is the frame that sets the timer."""
        self._set_s = now
        self._delay_s = self.when() - now
        self.lineage = task.lineage
        self.owner = task.awaiting or task
        self.turn_wait_s: float | None = None
        self._origin = _NO_ORIGIN
        self._periodic: PeriodicTask | None = None
        is_wait = not task.lineage  # A callback that sets a timer can form a loop, as a sleeping task can.
        while frame is not None and (module := frame.f_globals.get("__name__", "")) != "asyncio.events":
            origin = _origin_of(module)
            if not origin.is_wrapper:
                self._origin = origin
                if module == _PERIODIC_MODULE:
                    owner = frame.f_locals.get("self")
                    if isinstance(owner, PeriodicTask) and not owner.busy:
                        self._periodic = owner
                elif module in _TURN_MODULES:
                    self.turn_wait_s = frame.f_locals.get("at_most_s")
                break
            is_wait = is_wait or module != "asyncio.base_events"
            frame = frame.f_back
        self.is_fast = is_wait and not self._origin.is_internal and self.owner.count_wait(now, self._delay_s)

    def rule(self, handler_tasks: Collection[int], worked_s: float) -> JumpRule:
        """Classify the timer.

        Args:
            handler_tasks: The numbers of the tasks that are handling a message, or running a tick of a slow timer.
            worked_s: The loop time of the last work. A fast timer ticks once after it, to flush what the work has left.
        """
        fast_rule = JumpRule.ON_TIME if self._set_s <= worked_s else JumpRule.LATE
        periodic = self._periodic
        if periodic is not None and not is_built_in(periodic.host, periodic.spec):
            return fast_rule if is_fast_timer(periodic) else JumpRule.ON_TIME
        origin = self._origin
        if origin.module in _RETRY_MODULES or self.turn_wait_s is not None:
            return JumpRule.ON_TIME
        if origin.is_simulated or (origin.is_internal and self._delay_s <= LIVENESS_S):
            return JumpRule.FROZEN
        if any(number in handler_tasks for number in self.lineage):
            return JumpRule.ON_TIME
        if origin.is_internal:
            return JumpRule.LATE
        in_scenario = process_of(self.get_context()) is None
        return fast_rule if self.is_fast and not in_scenario else JumpRule.ON_TIME

    def work_due(self) -> float:
        """Return the loop time at which the timer's work is due. A waiting turn can miss all polls but the last."""
        return self.when() if self.turn_wait_s is None else self.when() - self._delay_s + self.turn_wait_s

    def advance(self, seconds: float) -> None:
        """Make the timer due that much earlier."""
        self._when = self.when() - seconds
        advance_schedule(self._periodic, seconds)


def advance_timers(timers: Iterable[TracedTimer], seconds: float, now: float) -> None:
    """Let a jump pass for these timers. The caller must sort the loop's timers again.

    The timers of one task keep their distances, because a timeout must not expire together with the sleep inside it.
    """
    by_task: dict[TaskTrace, float] = {}
    for timer in sorted(timers):
        passed_s = min(seconds, timer.when() - now)
        if timer.is_fast and timer.lineage:
            passed_s = by_task.setdefault(timer.owner, passed_s)
        timer.advance(passed_s)


def advance_schedule(source: object, seconds: float) -> None:
    """If this is an `@every` timer, make all its later ticks due that much earlier."""
    if isinstance(source, PeriodicTask):
        source._due -= seconds  # pyright: ignore[reportPrivateUsage]


def is_fast_timer(source: object) -> bool:
    """Return whether this is an `@every` timer that misses ticks during a skip."""
    return isinstance(source, PeriodicTask) and source.spec.period_s < EXACT_PERIOD_S
