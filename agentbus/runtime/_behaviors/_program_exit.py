"""Recognizes that `sys.exit` is ending the program, and finds the handler whose task has called it.

A `SystemExit` in any task ends the event loop. While that exception propagates, `asyncio.run` cancels all tasks and
runs the loop once more, and the node stops. A second `SystemExit` would end the loop before the stop hooks have run.

If a handler's child task has exited, the handler is cancelled like every other task. Only the child's context variables
show which message caused the exit. They are looked up after the exit, because a task factory that tracked all children
would slow down the whole program, and would conflict with the program's own factory.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable
from contextvars import Context
from traceback import walk_tb

from ..._concurrency._await_chains import await_chains
from ..._concurrency._tasks import cancel, spawn
from ...observability._log_fields import HANDLED

FAILED_WORK = "__agentbus_failed_work__"
"""The attribute that marks a `SystemExit` from a job or a durable handler. Another process will get the same work."""


class _CancellationHook(asyncio.Future[None]):
    """Calls a function inside `Task.cancel`, and therefore before the event loop runs again."""

    def __init__(self, on_cancel: Callable[[], None]) -> None:
        super().__init__()
        self._on_cancel = on_cancel

    def cancel(self, msg: object = None) -> bool:
        self._on_cancel()
        return super().cancel(msg)


class ProgramExit:
    """The exit of the program that hosts a node. Get it with `Bus.shared`.

    Attributes:
        raised: the exit that has ended the event loop. It is set only after `watch`.
        counted: an exit that a handler has already counted, so that its cause need not be searched for.
    """

    def __init__(self, _bus: object) -> None:
        self.raised: SystemExit | None = None
        self.counted: SystemExit | None = None
        self._earlier = sys.exception()  # A program may run a new node while it handles an exit.
        self._causes: list[object] = []  # the values of `HANDLED` in the tasks that have exited
        self._task: asyncio.Task[None] | None = None

    def propagating(self) -> SystemExit | None:
        """Return the exit that has ended the event loop, if any. Call this outside of `except` blocks."""
        raised = sys.exception()
        return raised if isinstance(raised, SystemExit) and raised is not self._earlier else None

    def watch(self) -> None:
        """Keep `raised` and `caused_by_this_handler` up to date until `close`."""
        if self._task is None:
            self._task = spawn(self._watch(), "watch for sys.exit", context=Context())

    def close(self) -> None:
        """Stop watching."""
        cancel(self._task)

    def caused_by_this_handler(self) -> SystemExit | None:
        """Return the exit if it came from a task that the running handler has started, directly or indirectly."""
        return self.raised if any(cause is HANDLED.get(None) for cause in self._causes) else None

    def behind(self, raised: BaseException) -> SystemExit | None:
        """Return the `SystemExit` of the running handler or one of its tasks, if any. `raised` ended the handler."""
        return raised if isinstance(raised, SystemExit) else self.caused_by_this_handler()

    async def _watch(self) -> None:
        await _CancellationHook(self._find_causes)  # One loop iteration later, the task that has exited may be freed.

    def _find_causes(self) -> None:
        self.raised = self.propagating()
        if self.raised is None or self.raised is self.counted:
            return
        # asyncio does not list finished tasks.
        gc.unfreeze()  # The search skips frozen objects.
        for found in gc.get_objects():
            if issubclass(type(found), asyncio.Task) and _has_reached(self.raised, found):
                self._causes.append(found.get_context().get(HANDLED))


def _has_reached(raised: SystemExit, task: asyncio.Task[object]) -> bool:
    """Return whether the exit has ended a task, or whether the task is cleaning up after the exit."""
    if task.done():
        return any(part is raised for part in gc.get_referents(task))
    passed = {frame for frame, _ in walk_tb(raised.__traceback__)}
    return any(not passed.isdisjoint(chain) for chain in await_chains(task))
