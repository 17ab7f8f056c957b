"""Gives each working lane one task, and delays the lane after a failure."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from contextvars import Context
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from .._concurrency._tasks import cancel
from ..runtime._behaviors._behavior_worker import BehaviorWorker
from ._machine import Lane, Partition

UNEXPECTED_ERROR_S = 1.0
"""The delay after an error that was raised outside a handler."""


class LaneTasks:
    """Ensures that a key runs one handler at a time: a lane has either a task, or a retry timer, or neither.

    Args:
        ended: Called when a lane's task has ended in any way.
        ready: Called when the lane may start its next task.

    Attributes:
        running: The task of each working lane. Cancelling it rolls its handler back, and counts an attempt.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, ended: Callable[[Lane], None], ready: Callable[[Lane], None]
    ) -> None:
        self._loop = loop
        self._ended = ended
        self._ready = ready
        self.running: dict[Lane, asyncio.Task[None]] = {}
        self._owners: dict[asyncio.Task[None], tuple[Lane, BehaviorWorker]] = {}  # the inverse of `running`
        self._context = Context()  # Without it, each task's callback would get a copy of the current context.
        self._delays_s: dict[Lane, float] = {}  # Each becomes a timer when its lane's task ends.
        self._timers: dict[Lane, asyncio.TimerHandle] = {}
        self._suspended: set[Lane] = set()
        self._lent: dict[str, Lane] = {}  # by key
        self._healed = WeakKeyDictionary[asyncio.Task[None], bool]()
        self._interrupted = WeakSet[asyncio.Task[None]]()  # the tasks that agentbus cancels, for any reason

    def is_busy(self, lane: Lane) -> bool:
        """Return whether a lane is working, is waiting for a retry, or is suspended."""
        return lane in self.running or lane in self._timers or lane in self._suspended or lane.key in self._lent

    def is_suspended(self, lane: Lane) -> bool:
        """Return whether `suspended` is ending a lane's work."""
        return lane in self._suspended

    def lane_of(self, task: asyncio.Task[None]) -> Lane | None:
        """Return the lane for which a task is working."""
        return self._owners[task][0] if task in self._owners else None

    def start(self, lane: Lane, worker: BehaviorWorker, work: Coroutine[Any, Any, None]) -> None:
        """Run the next work of a lane that has neither a task nor a timer, as a task of `worker`."""
        task = self._loop.create_task(work, name=worker.spec.name, context=worker.contexts.fresh())
        self.running[lane] = task
        self._owners[task] = (lane, worker)
        worker.tasks[task] = None
        if not worker.sampled:
            worker.start_sampling()
        task.add_done_callback(self._task_done, context=self._context)

    def lend(self, lane: Lane) -> None:
        """Let another task use a lane that has neither a task nor a timer, until it calls `take_back`."""
        self._lent[lane.key] = lane

    def take_back(self, key: str) -> None:
        """Continue the lane of a key after `lend`."""
        lane = self._lent.pop(key)
        self._ended(lane)
        self._ready(lane)

    def retry_after(self, lane: Lane, delay_s: float) -> None:
        """Delay a lane once its task has ended. A timer that started now could fire while the task still runs."""
        self._delays_s[lane] = delay_s

    def interrupt(self, partition: Partition) -> None:
        """Cancel the tasks and the retries of a partition."""
        for lane in partition.lanes.values():
            if (task := self.running.get(lane)) is not None:
                self._interrupted.add(task)
            cancel(task, self._timers.pop(lane, None))

    @asynccontextmanager
    async def suspended(self, lane: Lane) -> AsyncGenerator[None]:
        """End a lane's task and its retry without charging an attempt. Only the block may start the next task."""
        self._suspended.add(lane)
        try:
            if (task := self.running.get(lane)) is not None:
                self.expect_healing(task, charged=False)
                task.cancel()
                await asyncio.wait([task])
            cancel(self._timers.pop(lane, None))  # This comes second, because the end of the task sets a timer.
            yield
        finally:
            self._suspended.remove(lane)
            self._ready(lane)

    def expect_cancellation(self, tasks: Iterable[asyncio.Task[None]]) -> None:
        """Record that agentbus is about to cancel these tasks."""
        self._interrupted.update(tasks)

    def was_cancelled(self, task: asyncio.Task[None]) -> bool:
        """Return whether agentbus has cancelled a task, even if its handler has caught the `CancelledError`.

        `Task.cancelling` alone is not enough, because a handler's own failed `TaskGroup` can leave it above zero.
        """
        return task.cancelling() > 0 and task in self._interrupted

    def expect_healing(self, task: asyncio.Task[None], *, charged: bool) -> None:
        """Note that healing is about to cancel a task, and whether that counts as an attempt."""
        self._healed[task] = charged
        self._interrupted.add(task)

    def charged_by_healing(self, lane: Lane) -> bool | None:
        """Return what `expect_healing` has noted for a lane's task, or None."""
        return self._healed.get(self.running[lane])

    def _task_done(self, task: asyncio.Task[None]) -> None:
        lane, worker = self._owners.pop(task)
        del self.running[lane], worker.tasks[task]
        self._ended(lane)
        delay_s = self._delays_s.pop(lane, None)
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            delay_s = UNEXPECTED_ERROR_S
            worker.failed(error)
        if delay_s is None:
            self._ready(lane)
        elif lane.partition.active or lane.partition.draining:
            lane.partition.mark_dirty()  # The record shows the failure to operators and to the next holder.
            self._timers[lane] = self._loop.call_later(delay_s, self._retry, lane)

    def _retry(self, lane: Lane) -> None:
        del self._timers[lane]
        self._ready(lane)
