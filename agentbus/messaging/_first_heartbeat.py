"""Requests of this node whose agent has given no sign of life yet. If its process died at once, none will come.

An agent of an earlier release gives no signs, and one that computes in the event loop gives its first one late. So
silence alone says nothing. After three seconds of it the broker is asked whether anybody listens for the agent any
more: only if nobody does, the request ends. If others have the same name, it goes on until its own deadline.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ..errors import AgentBusError, DeadlineExceeded, NoResponders
from ._backpressure import PingCall
from ._request_call import RequestCall
from ._serialization import Pace

if TYPE_CHECKING:
    from ._bus import Bus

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

    __slots__ = ("_asked", "_bus", "_due_s", "_linked_s", "_since")

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._since: dict[int, float] = {}  # by the request's number, so that no ended call is kept
        self._asked: set[str] = set()
        self._linked_s = self._due_s = 0.0

    def expect(self, call: RequestCall) -> None:
        """That call waits for its first sign."""
        if call.port is not None and call.of:
            if not self._since:
                self._look_soon()
            self._since[call.sequence] = self._bus.loop.time()

    def expire(self) -> None:
        """Looks at the calls."""
        bus, now = self._bus, self._bus.loop.time()
        if not bus.transport.connected or now - self._due_s > LOOK_S:
            self._linked_s = now  # no sign could come, or this node has stood still: the silence is its own
        silent: dict[str, list[RequestCall]] = {}
        for number, since_s in list(self._since.items()):
            call = bus.calls.get(number)
            if call is None or call.responders or call.arriving:
                del self._since[number]
            elif now - max(since_s, self._linked_s) >= SILENCE_S and call.of not in self._asked:
                silent.setdefault(call.of, []).append(call)
        for name, calls in silent.items():
            self._ask(name, calls, now)
        if self._since:
            self._look_soon()

    def _look_soon(self) -> None:
        self._due_s = self._bus.loop.time() + LOOK_S
        self._bus.deadlines.add(self, self._due_s)

    def _ask(self, name: str, calls: Sequence[RequestCall], now: float) -> None:
        port = calls[0].port
        assert port is not None
        self._asked.add(name)
        question = PingCall(self._bus.loop.create_future(), name, _LivenessCheck(self, calls), PATIENCE_S)
        question.begin(self._bus.deadlines, now + PATIENCE_S)
        try:
            port.ask(port.route_to(Pace(), Pace, name, 0), Pace(), question, PATIENCE_S, "")
        except AgentBusError as error:
            question.fail(error)

    def answered(self, question: RequestCall) -> None:
        """That question has ended."""
        self._asked.discard(question.of)
        question.end()
        self._bus.calls.remove(question)

    def forget(self, calls: Sequence[RequestCall]) -> None:
        """These calls are not looked at any more."""
        for call in calls:
            self._since.pop(call.sequence, None)


class _LivenessCheck:
    """Whether the agent of these calls is there."""

    __slots__ = ("_calls", "_unsigned")

    def __init__(self, unsigned: FirstHeartbeatTimer, calls: Sequence[RequestCall]) -> None:
        self._unsigned = unsigned
        self._calls = calls

    def check_no_more(self) -> None:
        """It is, and of an earlier release: it may stop listening before it answers, without a sign."""
        self._unsigned.forget(self._calls)

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The answer has come, or never will."""
        self._unsigned.answered(call)
        if not isinstance(error, NoResponders):
            return
        self._unsigned.forget(self._calls)
        for each in self._calls:
            if not (each.responders or each.arriving):
                why = f"{each.of!r} has ended without an answer: its process is gone"
                each.fail(DeadlineExceeded(f"{each.what}: {why}"))
