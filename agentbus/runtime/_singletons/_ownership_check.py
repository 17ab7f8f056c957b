"""Keeps an agent with checkpoints from working on after a newer copy has taken over, if it is not a singleton.

Such an agent has no lease, and saves only a state that has changed. After a partition, it would therefore confirm
changes that it can never save. A partition need not break the connection, so a handler starts only if a recent read of
the checkpoints has found no newer copy. An idle agent reads nothing, and a busy agent reads ahead in the background.

An outage must not stop an agent that may well be the only copy. Timers therefore continue while the broker is out of
reach, and all handlers continue if the broker answers but its storage does not. The check is repeated meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context
from math import inf

from ..._concurrency._retry import OutageLog
from ..._concurrency._tasks import cancel, restarting, spawn
from ...errors import AgentBusError
from ...observability._loggers import get_logger, traced
from ...transports._interface import Transport

FRESH_S = 2.0
"""Seconds for which the result of a check is trusted."""
CHECK_S = 1.5
"""The timeout of one read. A confirmed read takes up to a second."""
RETRY_S, MAX_PING_S = 0.1, 12.0


class OwnershipCheck:
    """Decides when an instance of an agent must look for a newer copy.

    Args:
        connections: returns how many times the node has connected to the broker.
        check: looks for a newer copy, and stops the agent if there is one. Its argument asks for a confirmed read.
    """

    def __init__(
        self, transport: Transport, connections: Callable[[], int], check: Callable[[bool], Awaitable[None]]
    ) -> None:
        self._transport, self._connections, self._check = transport, connections, check
        self._loop = asyncio.get_running_loop()
        self._connection = connections()
        self._checked_s = self._loop.time()  # infinite while only the storage does not answer
        self._cut_off = False  # whether the broker does not answer
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._closed = False
        self._outage = OutageLog(get_logger("agentbus"), "the check for a newer copy of an agent failed", "error")

    def is_fresh(self) -> bool:
        """Return whether a handler may start without `confirm`, and start a check if one is due."""
        age_s, reconnected = self._loop.time() - self._checked_s, self._connection != self._connections()
        if (reconnected or age_s >= FRESH_S / 2) and self._task is None and not self._closed:
            self._task = spawn(restarting(self._run), "look for a newer copy", context=Context())
        return not reconnected and age_s < FRESH_S

    async def confirm(self, *, timer: bool = False) -> None:
        """Wait until a handler or a timer may start. If there is a newer copy, the agent cancels the caller."""
        while not (self._closed or self.is_fresh()) and self._transport.connected:
            if timer and self._cut_off and self._connection == self._connections():
                return
            await self._changed.wait()

    def close(self) -> None:
        """Stop checking."""
        self._closed = True
        cancel(self._task)
        self._changed.set()

    async def _run(self) -> None:
        connection, ping_s = self._connections(), CHECK_S
        checked = await self._attempt(connection != self._connection)
        while not checked:
            await asyncio.sleep(RETRY_S)
            connection = self._connections()
            try:
                await self._transport.flush(timeout_s=ping_s)
            except AgentBusError:
                self._cut_off, self._checked_s = True, -inf
                ping_s = min(2 * ping_s, MAX_PING_S)  # The link may only be slow.
            else:
                self._cut_off = False
                if not (checked := await self._attempt(True)):
                    self._connection, self._checked_s = connection, inf
            self._notify()
        self._task, self._connection = None, connection
        self._notify()

    async def _attempt(self, confirmed: bool) -> bool:
        began_s = self._loop.time()
        try:
            async with asyncio.timeout(CHECK_S):
                await self._check(confirmed)
        except Exception as error:  # Every handler waits for this task, so it must survive any error of the store.
            if not isinstance(error, AgentBusError | TimeoutError):
                self._outage.failed(error, **traced(error))
            return False
        self._outage.ended()
        self._checked_s = began_s
        return True

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()
