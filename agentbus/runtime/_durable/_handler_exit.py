"""Delays a durable handler's `sys.exit` until its failed attempt is stored.

`SystemExit` ends the event loop at once, and asyncio then cancels all tasks. If the attempt were not stored before
that, one event could end every process that a service manager starts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress

from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...observability._loggers import traced
from .._behaviors._behavior_worker import BehaviorWorker

RECORD_S = 2.0
"""The longest time in seconds for which an exit waits for the broker."""


class HandlerExit:
    """The exit that the durable handlers of one node have requested. Get it with `Bus.shared`.

    Attributes:
        requested: whether a handler has called `sys.exit`.
    """

    def __init__(self, _: Bus) -> None:
        self.requested = False

    async def after(self, record: Awaitable[None], worker: BehaviorWorker, raised: SystemExit) -> None:
        """Await `record`, which stores the attempt, and then raise the exit, even if the task is cancelled.

        Only the node's first exit is raised, because another one would interrupt the stop hooks.
        """
        is_first = not self.requested
        self.requested = True
        worker.counters.failed += 1
        worker.host.log.error(
            "a durable handler called sys.exit, which counts as a failed attempt and ends the process",
            behavior=worker.spec.name,
            **traced(raised),
        )
        try:
            with suppress(AgentBusError, TimeoutError):
                async with asyncio.timeout(RECORD_S):
                    await record
        finally:
            if is_first:
                raise raised
