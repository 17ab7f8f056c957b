"""Applies the state of each simulated process to its callbacks, just before the event loop runs them.

Every timer, callback and step of a task passes through the loop's queue of ready handles, and its context names its
process. Replacing that private queue is cheaper than wrapping each callback, and keeps asyncio's error messages intact.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from ._simulated_process import Process, ProcessState, process_of

# These lookups are slow, and every callback of a simulation needs them.
_RUNNING = ProcessState.RUNNING
_popleft = deque[asyncio.Handle].popleft


class ReadyQueue(deque[asyncio.Handle]):
    """Holds back the callbacks of paused processes, and drops the timers of crashed processes.

    Args:
        loop: The loop that takes handles from this queue.
        timer_dropped: Called instead of a timer of a crashed process.
        before_callback: Called with each handle of a running process, and may replace it.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        timer_dropped: Callable[[Process], None],
        before_callback: Callable[[asyncio.Handle], asyncio.Handle],
    ) -> None:
        super().__init__()
        self._timer_dropped = timer_dropped
        self._before_callback = before_callback
        self._skipped = asyncio.Handle(int, (), loop)  # The loop has counted the handles, so it must get one.
        self._skipped.cancel()

    def popleft(self) -> asyncio.Handle:
        handle: Any = _popleft(self)
        process = process_of(handle._context)
        if process is None or handle._cancelled:
            return handle
        if process.state is _RUNNING:
            return self._before_callback(handle)
        if process.state is ProcessState.PAUSED:
            process.held.append(handle)
        elif isinstance(handle, asyncio.TimerHandle):
            self._timer_dropped(process)
        else:
            return handle  # Cancelled tasks need their callbacks to unwind.
        return self._skipped
