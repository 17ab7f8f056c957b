"""Delays a durable handler's `sys.exit` until its failed attempt is stored.

`SystemExit` ends the event loop at once, and asyncio then cancels all tasks. If the attempt were not stored before
that, one event could end every process that a service manager starts.

The exit of a handler's child task cannot be delayed, so that attempt is stored while the node stops. An entity cannot
commit then, and its next holder treats the exit as a crash.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress

from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...observability._loggers import traced
from .._behaviors._behavior_worker import BehaviorWorker
from .._behaviors._program_exit import FAILED_WORK, ProgramExit

RECORD_S = 2.0
"""The longest time in seconds for which an exit waits for the broker."""
LOOP_END_S = 0.01
"""uvloop runs one more iteration after the exit of a child task. A write that began then would be cancelled."""


class HandlerExit:
    """The exit that the durable handlers of one node have requested. Get it with `Bus.shared`.

    Attributes:
        requested: whether a handler has called `sys.exit`.
        program: the exit that is already ending the program.
    """

    def __init__(self, bus: Bus) -> None:
        self.requested = False
        self.program = bus.shared(ProgramExit)
        self.program.watch()

    async def after(self, record: Awaitable[None], worker: BehaviorWorker, raised: SystemExit) -> None:
        """Await `record`, which stores the attempt, and then raise the exit, even if the task is cancelled.

        Only the node's first exit is raised, because another one would interrupt the stop hooks.
        """
        is_first = not self.requested
        self.requested = True
        setattr(raised, FAILED_WORK, True)
        worker.counters.failed += 1
        worker.host.log.error(
            "a durable handler called sys.exit, which counts as a failed attempt and ends the process",
            behavior=worker.spec.name,
            **traced(raised),
        )
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(LOOP_END_S)
        try:
            with suppress(AgentBusError, TimeoutError):
                async with asyncio.timeout(RECORD_S):
                    await record
        finally:
            if is_first and self.program.raised is None:
                self.program.counted = raised
                raise raised
