"""Requests of this node whose agent has given no sign of life yet. If its process died at once, none will come.

An agent of an earlier release gives no signs, and one that computes in the event loop gives its first one late. So
silence alone says nothing. After three seconds of it the broker is asked whether anybody listens for the agent any
more: only if nobody does, the request ends. If others have the same name, it goes on until its own deadline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from ..errors import AgentBusError, DeadlineExceeded, NoResponders
from ..transports._interface import Transport
from ._call_registry import CallRegistry
from ._deadline_queue import DeadlineQueue
from ._ping import PingCall
from ._request_call import RequestCall

SILENCE_S = 3.0
"""Seconds without a sign after which the broker is asked."""
LOOK_S = 0.5
"""Seconds between two looks."""
PATIENCE_S = 2.0
"""Seconds after which an unanswered question is repeated."""


class FirstHeartbeatTimer:
    """One node's.

    Args:
        bus: the node's.
    """

    __slots__ = ("_asked", "_calls", "_deadlines", "_due_s", "_linked_s", "_loop", "_since", "_transport")

    def __init__(self, calls: CallRegistry, deadlines: DeadlineQueue, transport: Transport) -> None:
        self._calls = calls
        self._deadlines = deadlines
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._since: dict[int, float] = {}  # by the request's number, so that no ended call is kept
        self._asked: set[str] = set()
        self._linked_s = self._due_s = 0.0

    def expect(self, call: RequestCall) -> None:
        """That call waits for its first sign."""
        if call.port is not None and call.of:
            if not self._since:
                self._look_soon()
            self._since[call.sequence] = self._loop.time()

    def expire(self) -> None:
        """Looks at the calls."""
        now = self._loop.time()
        if not self._transport.connected or now - self._due_s > LOOK_S:
            self._linked_s = now  # no sign could come, or this node has stood still: the silence is its own
        silent: dict[str, list[RequestCall]] = {}
        for number, since_s in list(self._since.items()):
            call = self._calls.get(number)
            if call is None or call.responders or call.arriving:
                del self._since[number]
            elif now - max(since_s, self._linked_s) >= SILENCE_S and call.of not in self._asked:
                silent.setdefault(call.of, []).append(call)
        for name, calls in silent.items():
            self._ask(name, calls)
        if self._since:
            self._look_soon()

    def _look_soon(self) -> None:
        self._due_s = self._loop.time() + LOOK_S
        self._deadlines.add(self, self._due_s)

    def _ask(self, name: str, calls: Sequence[RequestCall]) -> None:
        port = calls[0].port
        assert port is not None
        self._asked.add(name)
        port.ping(PingCall(self._loop.create_future(), name, _LivenessCheck(self, calls), PATIENCE_S))

    def answered(self, question: RequestCall) -> None:
        """That question has ended."""
        self._asked.discard(question.of)
        question.end()
        self._calls.remove(question)

    def forget(self, calls: Sequence[RequestCall]) -> None:
        """These calls are not looked at any more."""
        for call in calls:
            self._since.pop(call.sequence, None)


class _LivenessCheck:
    """Whether the agent of these calls is there."""

    __slots__ = ("_calls", "_timer")

    def __init__(self, timer: FirstHeartbeatTimer, calls: Sequence[RequestCall]) -> None:
        self._timer = timer
        self._calls = calls

    def check_no_more(self) -> None:
        """It is, and of an earlier release: it may stop listening before it answers, without a sign."""
        self._timer.forget(self._calls)

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The answer has come, or never will."""
        self._timer.answered(call)
        if not isinstance(error, NoResponders):
            return
        self._timer.forget(self._calls)
        for each in self._calls:
            if not (each.responders or each.arriving):
                why = f"{each.of!r} has ended without an answer: its process is gone"
                each.fail(DeadlineExceeded(f"{each.what}: {why}"))
