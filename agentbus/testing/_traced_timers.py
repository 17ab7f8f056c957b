"""Records who has set each timer of a simulation, so that `Simulation.skip` can tell work from housekeeping."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from enum import Enum, auto
from types import FrameType

from ..runtime._behaviors._background_tasks import PeriodicTask
from ..runtime._behaviors._mistake_warnings import is_built_in
from ._simulated_process import process_of

EXACT_PERIOD_S = 3600.0
"""Background loops with a shorter period miss ticks, because they would leave no time to skip."""
LIVENESS_S = 60.0
"""The timers of agentbus up to this length serve heartbeats, leases and polls, and must not notice a jump."""
_WRAPPERS = ("asyncio.", "agentbus._concurrency.", "agentbus.testing._simulation")
"""These modules set timers for their callers."""
_RETRY_MODULES = frozenset({"agentbus.entities._lane_tasks", "agentbus.runtime._singletons._stream_reader"})
"""These modules delay the next attempt at stored work. The broker delays all other attempts."""
_HANDLER_MODULES = frozenset(
    {"agentbus.agents._middleware", "agentbus.conversations.tools._outages", "agentbus.runtime._work._work_executor"}
)
"""The waits of these modules are part of the user's handler."""
_TURN_MODULE = "agentbus.storage.turns._waiting"


class JumpRule(Enum):
    """What a jump of the clocks does with a timer."""

    ON_TIME = auto()  # The jump ends before the timer is due.
    LATE = auto()  # The timer fires when the jump has passed its time.
    FROZEN = auto()  # The skipped time does not count for the timer.


class TracedTimer(asyncio.TimerHandle):
    """A timer that knows its origin.

    Attributes:
        lineage: The numbers of the task that has set the timer, and of the tasks that have started that task.
        turn_wait_s: If the timer is one poll of a waiting turn, the rest of the turn's wait. Otherwise, None.
    """

    __slots__ = ("_delay_s", "_module", "_periodic", "lineage", "turn_wait_s")

    def trace(self, frame: FrameType | None, delay_s: float, lineage: tuple[int, ...]) -> None:
        """Record the origin of a new timer. `frame` is the frame that sets the timer."""
        self._delay_s = delay_s
        self.lineage = lineage
        self.turn_wait_s: float | None = None
        self._module = ""  # This stays empty for a task that consists of a wrapper, such as `asyncio.sleep`.
        self._periodic: PeriodicTask | None = None
        while frame is not None and (module := frame.f_globals.get("__name__", "")) != "asyncio.events":
            if not module.startswith(_WRAPPERS):
                self._module = module
                if module == PeriodicTask.__module__:
                    owner = frame.f_locals.get("self")
                    if isinstance(owner, PeriodicTask) and not owner.busy:
                        self._periodic = owner
                elif module == _TURN_MODULE:
                    self.turn_wait_s = frame.f_locals.get("at_most_s")
                return
            frame = frame.f_back

    def rule(self, handler_tasks: Collection[int]) -> JumpRule:
        """Classify the timer, given the numbers of the tasks that are handling a message."""
        periodic = self._periodic
        if periodic is not None and not is_built_in(periodic.host, periodic.spec):
            return JumpRule.ON_TIME if periodic.spec.period_s >= EXACT_PERIOD_S else JumpRule.LATE
        if self._module in _RETRY_MODULES or self.turn_wait_s is not None:
            return JumpRule.ON_TIME
        if self._module.startswith(("agentbus.testing.", "agentbus.transports.")):
            return JumpRule.FROZEN
        is_internal = self._module.startswith("agentbus.") and self._module not in _HANDLER_MODULES
        if is_internal and self._delay_s <= LIVENESS_S:
            return JumpRule.FROZEN
        in_scenario = process_of(getattr(self, "_context")) is None  # noqa: B009 - it has no getter before Python 3.12
        if any(number in handler_tasks for number in self.lineage):
            return JumpRule.ON_TIME
        if not is_internal and (in_scenario or self._delay_s >= EXACT_PERIOD_S):
            return JumpRule.ON_TIME
        return JumpRule.LATE

    def work_due(self) -> float:
        """Return the loop time at which the timer's work is due. A waiting turn can miss all polls but the last."""
        return self.when() if self.turn_wait_s is None else self.when() - self._delay_s + self.turn_wait_s

    def advance(self, seconds: float, now: float) -> None:
        """Make the timer due that much earlier, but not before `now`. The caller must sort the loop's timers again."""
        seconds = min(seconds, self.when() - now)
        self._when = self.when() - seconds
        if self._periodic is not None:
            self._periodic._due -= seconds  # pyright: ignore[reportPrivateUsage]
