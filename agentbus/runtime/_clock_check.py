"""Detects that this node's clock is so wrong that signed messages are refused, and makes its agents give way.

Two clocks that differ do not show which one is wrong. A node therefore blames its own clock only if the clock differs
from the broker's, and most of the recent senders agree with the broker. A frame with a wrong date is refused before its
signature is checked, so the senders alone never decide. The check runs only after a frame with a suspicious date.

A caller whose requests are all refused receives no frames. If its calls fail, it therefore also reports a difference
from the broker's clock. It gives nothing up, because the broker's clock may be the wrong one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import Context
from math import inf
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from .._concurrency._tasks import cancel_and_wait, spawn
from ..errors import AgentBusError, Unauthorized
from ..messaging._bus import Bus
from ..transports._interface import Inspecting
from ._discovery_protocol import NodeProblem
from ._lifecycle._withdrawal import Withdrawal
from ._node_tasks import NodeTasks

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

POLL_S = 1.0
ANSWER_S = 1.5
"""Seconds in which the broker must report its time."""
RECENT_S = 10.0
"""Seconds for which the last frame of a sender counts."""
MAX_SENDERS = 1024
MIN_MAJORITY = 2
"""Ordinary agents may have no other copy, so they unsubscribe only while the broker leads by this many senders."""


@runtime_checkable
class DatingGuard(Protocol):
    """A guard that refuses frames by their dates."""

    _skew_us: int
    _now_us: Callable[[], int]
    _on_frame_age: Callable[[bytes, float], None] | None


@runtime_checkable
class HoldingRunner(Protocol):
    """The runner of a singleton or an entity."""

    async def give_way(self, unfit: bool, *, in_demand: bool) -> None:
        """Leave leases and partitions to other nodes. Called each second while the node is unfit, and once after.

        Args:
            unfit: Whether the node's clock keeps it from serving.
            in_demand: Whether that has recently affected a message.
        """
        ...


class ClockCheck:
    """The check of one node: ``bus.shared(ClockCheck)``.

    Attributes:
        problem: Describes the wrong clock, or is empty.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._ages: dict[int, tuple[float, float]] = {}  # the age and the arrival time of each sender's last frame
        self._task: asyncio.Task[None] | None = None
        self._enabled = False
        self._ahead_s = self._since_s = 0.0  # `_ahead_s` is 0 unless a difference is reported
        self._began_s = self._calls_failed_s = -inf
        self.problem = ""

    def reports(self) -> list[NodeProblem]:
        """Return the problem for the node's metrics and discovery replies, if there is one."""
        seconds, for_s = round(abs(self._ahead_s)), self._bus.loop.time() - self._since_s
        return [NodeProblem(kind="clock", count=seconds, for_s=for_s)] if self._ahead_s else []

    def begin(self, runners: Mapping[str, object], stream: str, log: FilteringBoundLogger) -> None:
        """Start to observe the dates of frames, if they are signed. The server that leads `stream` gives the time."""
        guard, transport = self._bus.guard, self._bus.transport
        if guard is not None and isinstance(guard, DatingGuard) and isinstance(transport, Inspecting):
            self._runners, self._stream, self._log, self._broker = runners, stream, log, transport
            self._skew_s, self._now_us = guard._skew_us / 1e6, guard._now_us  # pyright: ignore[reportPrivateUsage]
            guard._on_frame_age, self._enabled = self._observe, True  # pyright: ignore[reportPrivateUsage]

    async def aclose(self) -> None:
        """Stop the check."""
        self._enabled = False
        await cancel_and_wait(self._task)

    def calls_fail(self) -> None:
        """Check the clock, because most of the node's calls to some target fail as they would with a wrong clock."""
        self._calls_failed_s = self._bus.loop.time()
        self._start()

    @property
    def _calls_fail(self) -> bool:
        return self._bus.loop.time() - self._calls_failed_s < RECENT_S

    def _start(self) -> None:
        if self._task is None and self._enabled:
            self._began_s = self._bus.loop.time()
            failed = self._bus.shared(NodeTasks).failed
            self._task = spawn(self._run(), f"{self._bus.name}: check the clock", context=Context(), on_failure=failed)

    def _observe(self, sender: bytes, age_s: float) -> None:
        if abs(age_s) > self._skew_s:
            self._start()
        if self._task is not None and len(self._ages) < MAX_SENDERS:
            self._ages[hash(sender)] = age_s, self._bus.loop.time()

    async def _run(self) -> None:
        time, suspicious = self._bus.loop.time, True
        while (suspicious or self._ahead_s or self._calls_fail) and self._enabled and not self._bus.closed:
            await asyncio.sleep(POLL_S)
            self._ages = {sender: last for sender, last in self._ages.items() if time() - last[1] < RECENT_S}
            was_wrong = bool(self.problem)
            if (ahead_s := await self._ahead_of_broker_s()) is not None:
                self._judge(ahead_s)
            suspicious = any(abs(age_s) > self._skew_s for age_s, _ in self._ages.values())
            for runner in list(self._runners.values()) if self.problem or was_wrong else ():
                with suppress(AgentBusError):  # The broker is unavailable.
                    if isinstance(runner, HoldingRunner):
                        await runner.give_way(bool(self.problem), in_demand=suspicious)
        self._task, self._ages = None, {}

    async def _ahead_of_broker_s(self) -> float | None:
        """Return the least time by which this node's clock can be ahead of the broker's, or None if it is unknown."""
        asked_s = self._now_us() / 1e6
        try:
            broker_s = (await self._broker.stream_state(self._stream, timeout_s=ANSWER_S)).time_s
        except AgentBusError as error:
            if isinstance(error, Unauthorized) and self._bus.transport.connected and not self.problem:
                self._enabled = False  # This role may not ask, and the server logs each attempt.
            return None
        answered_s = self._now_us() / 1e6
        if not broker_s or not 0 <= answered_s - asked_s <= ANSWER_S:
            return None
        return min(max(broker_s, asked_s), answered_s) - broker_s

    def _judge(self, ahead_s: float) -> None:
        ages = [age_s for age_s, _ in self._ages.values()]
        with_node = sum(abs(age_s) <= self._skew_s for age_s in ages)
        with_broker = sum(abs(age_s) > self._skew_s >= abs(age_s - ahead_s) for age_s in ages)
        if abs(ahead_s) <= self._skew_s or (with_node and not with_broker):
            if self.problem:
                self._log.info("the node's clock is right again")
            self.problem, self._ahead_s = "", 0.0
        elif with_broker > with_node:
            difference = f"{abs(ahead_s):.0f} s {'ahead of' if ahead_s > 0 else 'behind'}"
            problem = f"the node's clock is {difference} the broker's, so signed messages are refused"
            if not self.problem:
                self._log.error(problem, remedy="synchronize this machine's clock, for example with NTP")
                self._since_s = self._bus.loop.time()
            self.problem, self._ahead_s = problem, ahead_s
        elif not ages and not self._ahead_s and self._calls_fail and self._bus.loop.time() - self._began_s >= RECENT_S:
            text = "calls get no answer, and the node's clock differs from the broker's"
            self._log.warning(text, ahead_s=round(ahead_s), remedy="synchronize both clocks, for example with NTP")
            self._ahead_s, self._since_s = ahead_s, self._bus.loop.time()
        withdrawal = self._bus.shared(Withdrawal)
        withdrawal.unfit = bool(self.problem) and with_broker - with_node >= MIN_MAJORITY
        if withdrawal.unfit:
            withdrawal.start()
