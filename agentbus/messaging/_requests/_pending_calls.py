"""The calls that wait for a reply, by the sequence number of their request.

A call is removed from the `CallRegistry` however it ends: answered, failed, expired or cancelled.

The sequence number is a request's only id. The broker sends "no responders" to the reply subject, so that subject holds
the frame's first sequence number and its number of requests. No table of frames is needed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import repeat, takewhile

from ...errors import AgentBusError, NoResponders
from .._encoding._serialization import MAX_FRAME_MESSAGES, Frame
from ._call_outcomes import CallOutcomes
from ._deadline_queue import DeadlineQueue
from ._gather_call import GatherCall, Replies, Reply
from ._request_call import WITHOUT_FRAMES, ControlPort, RequestCall, parse_reply

__all__ = ["WITHOUT_FRAMES", "CallRegistry", "GatherCall", "Replies", "Reply", "RequestCall", "parse_reply"]

LOOK_S = 1.0
"""Seconds between two checks of the open calls."""
LEFT = 16_384
"""The number of abandoned calls that a node remembers."""
KEPT_S = 10.0
"""`NoResponderTracker` remembers a frame for at least this many seconds, and at most twice as long."""
MOST = 16_384
"""The maximum number of frames in a `NoResponderTracker`. Beyond that, the oldest are forgotten."""


class CallRegistry:
    """The open calls of one node.

    Args:
        deadlines: The node's deadline queue.

    Attributes:
        open: The open calls by sequence number. `get` and `pop` are the methods of this dict.
        meant: Returns a known agent whose name resembles a name without responders, or an empty string.
        missing_agent_hint: Returns the remedy for errors about a missing agent.
        left: The ports of calls that were abandoned before their reply, by number. The oldest are forgotten.
        outcomes: Counts how the calls have ended.
        unheard: Handles "no responders" for frames that are not requests.
        unsigned: Called for each call that has had no heartbeat when a check first finds it.
        late_reply: Called with the sequence number and the sender of each reply to a call that has ended.
        sender_epoch: The epoch of the node whose frame of replies is being handled.
        looks: Whether a check is scheduled. A check schedules the deadlines of the calls since the previous one.
    """

    def __init__(self, deadlines: DeadlineQueue) -> None:
        self._deadlines = deadlines
        self._noted = 0
        self.sender_epoch = 0
        self.looks = False
        self.open: dict[int, RequestCall] = {}
        self.get = self.open.get
        self.pop = self.open.pop
        self.meant: Callable[[str], str] = lambda _: ""
        self.missing_agent_hint: Callable[[], str] = str
        self.unsigned: Callable[[RequestCall], None] = lambda _: None
        self.late_reply: Callable[[int, str], None] = lambda _sequence, _sender: None
        self.left: dict[int, ControlPort] = {}
        self.outcomes = CallOutcomes()
        self.unheard = NoResponderTracker(deadlines)

    def __len__(self) -> int:
        return len(self.open)

    def add(self, sequence: int, call: RequestCall) -> None:
        """Register a call whose request was sent under the number `sequence`."""
        call.sequence = sequence
        self.open[sequence] = call

    def look_soon(self) -> None:
        """Schedule a check of the open calls in `LOOK_S`."""
        self.looks = True
        self._deadlines.add_in(self, LOOK_S)

    def expire(self) -> None:
        """Check the new calls. They are at the end of the dict, because sequence numbers ascend."""
        known = self._noted
        for number, call in reversed(self.open.items()):
            if number <= known:
                break
            self._noted = max(number, self._noted)
            call.note(self._deadlines)
            if call.responders is None:
                self.unsigned(call)
        self.looks = False
        if self.open:
            self.look_soon()

    def remove(self, call: RequestCall) -> None:
        self.open.pop(call.sequence, None)

    def leave(self, call: RequestCall) -> None:
        """Remember that the caller has stopped waiting for the reply."""
        if call.sequence >= 0 and call.port is not None:
            if len(self.left) >= LEFT:
                del self.left[next(iter(self.left))]
            self.left[call.sequence] = call.port

    def answered(self, frame: Frame, key: bytes = b"") -> int:
        """Handle a frame of whole replies, which `key` has signed. Late replies go to `late_reply`.

        Returns:
            The number of replies that were ignored because their request went to another agent.
        """
        strangers = 0
        calls = self.open
        kind, sources = frame.type, frame.sources or repeat(frame.source)
        for sequence, source, payload in zip(frame.answers, sources, frame.payloads, strict=False):
            call = calls.get(sequence)
            if call is None:
                self.late_reply(sequence, source)
            elif call.of and call.of != source:
                strangers += 1
            else:
                if key:
                    call.signer = key
                call.answer(kind, source, payload)
        return strangers

    def open_among(self, first: int, count: int) -> RequestCall | None:
        """Return the first open call of the frame that has `count` requests, numbered from `first`."""
        return next((call for number in _numbers(first, count) if (call := self.open.get(number)) is not None), None)

    def nobody(self, first: int, count: int) -> None:
        """Handle "no responders" for the frame that has `count` requests, numbered from `first`."""
        if (watcher := self.unheard.take(first)) is not None:
            watcher()
            return
        meant: str | None = None
        for sequence in _numbers(first, count):
            call = self.open.get(sequence)
            if call is None:
                continue
            if meant is None:  # only once, because all requests of a frame go to the same agent
                meant = self.meant(call.of) if call.of else ""
            if meant:
                call.unreached = not call.future.done()
                call.fail(NoResponders(f"no agent answers {call.what}: did you mean {meant!r}?"))
            else:
                call.nobody(self.missing_agent_hint())

    def failed(self, first: int, count: int, error: AgentBusError) -> None:
        """Pass an error to the calls of the frame that has `count` requests, numbered from `first`."""
        for sequence in _numbers(first, count):
            call = self.open.get(sequence)
            if call is not None:
                call.refused(error)

    def __iter__(self) -> Iterator[RequestCall]:
        return iter(list(self.open.values()))

    def close(self, error: AgentBusError) -> None:
        """Fail every call with `error`."""
        for call in list(self.open.values()):
            call.fail(error)
        self.open.clear()


class NoResponderTracker:
    """Runs a callback when the broker reports that a one-way frame had no subscriber.

    The broker reports that within a round trip or not at all. A busy node sends many frames, and nearly all of them
    arrive, so the callbacks are soon forgotten.
    """

    __slots__ = ("_deadlines", "_last", "_looks", "_nobody")

    def __init__(self, deadlines: DeadlineQueue) -> None:
        self._deadlines = deadlines
        self._nobody: dict[int, Callable[[], None]] = {}  # by the frame's number; numbers ascend
        self._last = 0  # the newest frame at the last check
        self._looks = False  # whether the next check is scheduled

    def __len__(self) -> int:
        return len(self._nobody)

    def watch(self, number: int, nobody: Callable[[], None]) -> None:
        """Register the callback for the frame of this sequence number."""
        if len(self._nobody) >= MOST:
            del self._nobody[next(iter(self._nobody))]
        self._nobody[number] = nobody
        if not self._looks:
            self._last = number - 1
            self._look_later()

    def take(self, number: int) -> Callable[[], None] | None:
        """Remove and return a frame's callback; None if the frame is unknown."""
        return self._nobody.pop(number, None)

    def expire(self) -> None:
        """Forget the frames that were already registered at the previous check."""
        for number in list(takewhile(lambda number: number <= self._last, self._nobody)):
            del self._nobody[number]
        self._looks = False
        if self._nobody:
            self._last = next(reversed(self._nobody))
            self._look_later()

    def _look_later(self) -> None:
        self._looks = True
        self._deadlines.add_in(self, KEPT_S)


def _numbers(first: int, count: int) -> range:
    """Return a frame's sequence numbers. The count is capped, because it comes from a subject that others can
    choose."""
    return range(first, first + min(count, MAX_FRAME_MESSAGES))
