"""Applies the state of each simulated process to its callbacks, and runs them.

Every timer, callback and step of a task passes through the loop's queue of ready handles, and its context names its
process. Replacing that private queue is cheaper than wrapping each callback, and keeps asyncio's error messages intact.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from ._simulated_process import Process, ProcessState, process_of

_RUNNING = ProcessState.RUNNING  # The lookup is slow, and every callback of a simulation needs it.


class ReadyQueue(deque[asyncio.Handle]):
    """Holds back the callbacks of paused processes, and drops the timers of crashed processes.

    Args:
        timer_dropped: Called instead of a timer of a crashed process.
        before_callback: Called with each handle of a running process, and may replace it.
    """

    def __init__(
        self,
        timer_dropped: Callable[[Process], None],
        before_callback: Callable[[asyncio.Handle], asyncio.Handle],
    ) -> None:
        super().__init__()
        self._timer_dropped = timer_dropped
        self._before_callback = before_callback

    def run(self) -> None:
        """Run the handles that are ready. The handles that they add wait for the next loop iteration."""
        for _ in range(len(self)):
            handle: Any = self.popleft()
            if handle._cancelled:
                continue
            process = process_of(handle._context)
            if process is None:
                handle._run()
            elif process.state is _RUNNING:
                self._before_callback(handle)._run()
            elif process.state is ProcessState.PAUSED:
                process.held.append(handle)
            elif isinstance(handle, asyncio.TimerHandle):
                self._timer_dropped(process)
            else:
                handle._run()  # Cancelled tasks need their callbacks to unwind.
