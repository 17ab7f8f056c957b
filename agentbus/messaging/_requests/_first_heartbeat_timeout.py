"""Detects requests whose responder died before its first heartbeat.

Silence alone proves nothing, because an agent that blocks its event loop sends its first heartbeat late. So after three
seconds of silence the node pings the agent, and fails the request if:

* The broker reports no subscriber.
* Every host of the name has started after the request was sent, so none of them can have the request. The broker gives
  each ping to a random host. One reply from a new process therefore proves nothing, but a long series of them does.

If a host of the name was already running when the request was sent, the request waits until its deadline.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

from ...errors import AgentBusError, DeadlineExceeded, NoResponders
from ...transports._interface import Transport
from ._deadline_queue import DeadlineQueue
from ._pending_calls import CallRegistry
from ._ping import PingCall
from ._request_call import RequestCall

SILENCE_S = 3.0
"""Seconds without a heartbeat after which the agent is pinged."""
LOOK_S = 0.5
"""Seconds between two checks."""
CHECKS_PER_S = 4000
PATIENCE_S = 2.0
"""Seconds after which an unanswered ping is repeated."""
ROUNDING_S = 1e-6
"""A process that has started at the same clock reading as a request must not count as newer through rounding."""
PINGS_PER_HOST = 24
"""Consecutive replies that are required for each new process. Another host is missed with a probability of 2**-24."""


class FirstHeartbeatTimer:
    """Pings the agents that have not sent a first heartbeat for one of this node's calls."""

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
        """Start to time a call that waits for its first heartbeat."""
        if call.port is not None and call.of:
            if not self._since:
                self._look_in(LOOK_S)
            self._since[call.sequence] = self._loop.time()

    def expire(self) -> None:
        """Check the calls, and ping the agents that have been silent for too long."""
        now = self._loop.time()
        if not self._transport.connected or now - self._due_s > LOOK_S:
            self._linked_s = now  # this node was disconnected or blocked, so the silence does not count
        silent: dict[str, list[RequestCall]] = {}
        for number, since_s in list(self._since.items()):
            call = self._calls.get(number)
            if call is None or call.responders or call.arriving:
                del self._since[number]
            elif now - max(since_s, self._linked_s) >= SILENCE_S and call.of not in self._asked:
                silent.setdefault(call.of, []).append(call)
        for name, calls in silent.items():
            self.ask(name, _LivenessCheck(self, self._calls, calls))
        if self._since:  # Checking many calls is slow, so it is done less often.
            self._look_in(max(LOOK_S, len(self._since) / CHECKS_PER_S))

    def _look_in(self, seconds: float) -> None:
        self._due_s = self._loop.time() + seconds
        self._deadlines.add(self, self._due_s)

    def ask(self, name: str, check: _LivenessCheck) -> None:
        """Ping an agent, and pass the outcome to `check`."""
        port = check.calls[0].port
        assert port is not None
        self._asked.add(name)
        port.ping(PingCall(self._loop.create_future(), name, check, PATIENCE_S))

    def answered(self, question: RequestCall) -> None:
        """Clean up after a ping has ended."""
        self._asked.discard(question.of)
        question.end()
        self._calls.remove(question)

    def forget(self, calls: Sequence[RequestCall]) -> None:
        """Stop timing these calls."""
        for call in calls:
            self._since.pop(call.sequence, None)


class _LivenessCheck:
    """Applies the outcomes of a series of pings to the calls that wait for the pinged agent.

    Attributes:
        calls: The calls that none of the replying processes can have received.
    """

    __slots__ = ("_epochs", "_registry", "_timer", "calls")

    def __init__(self, timer: FirstHeartbeatTimer, registry: CallRegistry, calls: Sequence[RequestCall]) -> None:
        self._timer = timer
        self._registry = registry
        self._epochs: Counter[int] = Counter()  # the number of replies from each process
        self.calls = calls

    def answered(self, call: PingCall, error: AgentBusError | None) -> None:
        """Fail the calls if no process is left that can have them, or ping again if that is still possible."""
        self._timer.answered(call)
        if isinstance(error, NoResponders):
            self._fail()
        elif call.uptime_s:
            started_s = call.future.get_loop().time() - call.uptime_s - ROUNDING_S
            self.calls = [each for each in self.calls if each.sent_s < started_s and not each.future.done()]
            self._epochs[self._registry.sender_epoch] += 1
            if self._epochs.total() >= PINGS_PER_HOST * len(self._epochs):
                self._fail()
            elif self.calls:
                self._timer.ask(call.of, self)

    def _fail(self) -> None:
        self._timer.forget(self.calls)
        for each in self.calls:
            if not (each.responders or each.arriving):
                why = f"{each.of!r} has ended without an answer: its process is gone"
                each.interrupt(DeadlineExceeded(f"{each.what}: {why}"))
