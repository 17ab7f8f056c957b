"""Lets a start outlast a restart of the broker.

A step that fails because the connection was lost says nothing about the agent, so it is repeated after the reconnection
and does not count against supervision. Other nodes may reconnect later than this one. The step is therefore repeated
for the whole of `timeout_s`, and not only once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf

from ..._support._failure_classification import FailureKind, classify
from ...transports._interface import Transport

POLL_S = 0.25
MAX_OUTAGES = 5
"""The number of lost connections that one start waits out. Without a limit, it would never end on a flapping link."""


class StartOutages:
    """Waits out the broker outages during the start of a node, or of an agent that is added later.

    Args:
        transport: the node's connection.
        connections: returns how many times the node has connected to the broker.
        stopping: returns whether the node was asked to stop.
        timeout_s: the longest wait for each outage.
    """

    def __init__(
        self, transport: Transport, connections: Callable[[], int], stopping: Callable[[], bool], timeout_s: float
    ) -> None:
        self._transport = transport
        self._connections = connections
        self._stopping = stopping
        self._timeout_s = timeout_s
        self._seen = connections() - 1  # the number of the last connection that is known to be lost
        self._outages = 0
        self._deadline_s = -inf  # the end of the wait for the latest outage

    async def waited_out(self, error: BaseException) -> bool:
        """Waits for the broker if a lost connection explains the error. Returns whether to repeat the failed step."""
        if not isinstance(error, Exception) or classify(error).kind is not FailureKind.OUTAGE:
            return False
        now = asyncio.get_running_loop().time
        lost = self._connections() - 1 if self._transport.connected else self._connections()
        if lost > self._seen and self._outages < MAX_OUTAGES:
            self._seen = lost
            self._outages += 1
            self._deadline_s = now() + self._timeout_s
        while now() < self._deadline_s:
            await asyncio.sleep(POLL_S)
            if self._stopping():
                break
            if self._transport.connected:
                return True
        return False

    async def run(self, step: Callable[[], Awaitable[None]]) -> None:
        """Runs a step, and repeats it after each outage."""
        while True:
            try:
                return await step()
            except Exception as error:
                if not await self.waited_out(error):
                    raise
