"""Detects a silent streaming reply whose process is alive, but has stopped serving the request.

This happens if the end of the reply was lost with a connection. The broker cannot report it, and a stream has no
deadline by default. The caller therefore pings the agent. A node's messages arrive in order, however slow its line is.
If two replies were sent more than a heartbeat interval apart, and no heartbeat came between them, none was sent.
"""

from __future__ import annotations

import asyncio

from ...errors import AgentBusError
from ._accepted_request_tracking import BEAT_S
from ._pending_calls import CallRegistry
from ._ping import PingCall
from ._request_call import ControlPort, Responder

PING_S = 0.5
"""The minimum number of seconds between two pings."""
PATIENCE_S = 2.0
"""Seconds after which an unanswered ping is repeated."""
APART_S = 1.5 * BEAT_S
"""A node that serves a request sends a heartbeat between two replies that are this many seconds apart."""


class ForgottenStreamCheck:
    """Pings one agent on behalf of all its silent streams. Only replies from the process with this `epoch` count."""

    def __init__(self, calls: CallRegistry, epoch: int) -> None:
        self._calls = calls
        self._epoch = epoch
        self._loop = asyncio.get_running_loop()
        self._next_ping_s = 0.0
        self._first: tuple[float, float] | None = (
            None  # the loop time and the node's uptime at the first of two replies
        )
        self._complete_s = float("-inf")  # each request that is still served has had a heartbeat since this time

    def is_forgotten(self, responder: Responder) -> bool:
        """Return whether the replies prove that the process does not serve the responder's request."""
        return responder.heartbeat_s < self._complete_s

    def ping(self, port: ControlPort, agent: str, now: float) -> None:
        """Send a ping, if one is due."""
        if now >= self._next_ping_s:
            self._next_ping_s = now + PATIENCE_S
            port.ping(PingCall(self._loop.create_future(), agent, self, PATIENCE_S))

    def answered(self, call: PingCall, error: AgentBusError | None) -> None:
        """Record the outcome of a ping."""
        call.end()
        self._calls.remove(call)
        now = self._loop.time()
        self._next_ping_s = now + PING_S
        if not call.uptime_s or self._calls.sender_epoch != self._epoch:
            return
        if self._first is None:
            self._first = (now, call.uptime_s)
        elif call.uptime_s - self._first[1] >= APART_S:
            self._complete_s = self._first[0]
            self._first = (now, call.uptime_s)
