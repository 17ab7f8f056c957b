"""Calls that wait for an answer, by the sequence number of their request.

Invariant: a call leaves `CallRegistry` when it ends, however it ends: answered, failed, expired or cancelled.

A request has no call id besides its sequence number. The broker's "no responders" comes to the reply subject, which
therefore holds the first sequence number of the frame and the number of its requests. No table of frames is needed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import repeat, takewhile

from ..errors import AgentBusError, NoResponders
from ._deadline_queue import DeadlineQueue
from ._gather_call import GatherCall, Replies, Reply
from ._request_call import WITHOUT_FRAMES, ControlPort, R, RequestCall, parse_reply
from ._serialization import MAX_FRAME_MESSAGES, Frame

__all__ = ["WITHOUT_FRAMES", "RequestCall", "CallRegistry", "GatherCall", "R", "Replies", "Reply", "parse_reply"]

LOOK_S = 1.0
"""Seconds between two looks at the open calls."""
LEFT = 16_384
"""Calls that were left, of which a node remembers that nobody waits."""
KEPT_S = 10.0
"""Seconds for which a frame is remembered at least; at most twice as many."""
MOST = 16_384
"""Frames that are remembered at most; the oldest are forgotten."""


class CallRegistry:
    """The open calls of one node.

    Args:
        deadlines: the node's.

    Attributes:
        open: the open calls by number; `get` and `pop` are its own.
        meant: returns the known agent that resembles a name without responders; empty for none.
        left: calls that were left before their answer had come, and who had made them; the oldest are forgotten.
        unheard: what is to be done when the broker says that nobody has got a frame that is no request.
        unsigned: is told of each call that a look finds for the first time, and whose agent has given no sign of life.
        looks: whether a look at the open calls is due, which notes the deadlines of those that came since the last.
    """

    def __init__(self, deadlines: DeadlineQueue) -> None:
        self._deadlines = deadlines
        self._noted = 0
        self.looks = False
        self.open: dict[int, RequestCall] = {}
        self.get = self.open.get
        self.pop = self.open.pop
        self.meant: Callable[[str], str] = lambda _: ""
        self.unsigned: Callable[[RequestCall], None] = lambda _: None
        self.left: dict[int, ControlPort] = {}
        self.unheard = NoResponderTracker(deadlines)

    def __len__(self) -> int:
        return len(self.open)

    def add(self, sequence: int, call: RequestCall) -> None:
        """The call has been sent as the message of that number."""
        call.sequence = sequence
        self.open[sequence] = call

    def look_soon(self) -> None:
        """Looks at the open calls in `LOOK_S`."""
        self.looks = True
        self._deadlines.add_in(self, LOOK_S)

    def expire(self) -> None:
        """Looks at the open calls. Numbers ascend, so the new ones are the last."""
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
        """The call has ended."""
        self.open.pop(call.sequence, None)

    def leave(self, call: RequestCall) -> None:
        """Remembers that nobody waits for the call's answer."""
        if call.sequence >= 0 and call.port is not None:
            if len(self.left) >= LEFT:
                del self.left[next(iter(self.left))]
            self.left[call.sequence] = call.port

    def answered(self, frame: Frame, key: bytes = b"") -> int:
        """Handles a frame of whole answers. Late answers are ignored. Returns how many answers were ignored because
        they came from an agent that was not asked. `key` has signed the frame."""
        strangers = 0
        calls = self.open
        kind, sources = frame.type, frame.sources or repeat(frame.source)
        for sequence, source, payload in zip(frame.answers, sources, frame.payloads, strict=False):
            call = calls.get(sequence)
            if call is None:
                continue
            if call.of and call.of != source:
                strangers += 1
            else:
                if key:
                    call.signer = key
                call.answer(kind, source, payload)
        return strangers

    def open_among(self, first: int, count: int) -> RequestCall | None:
        """The first open call of the `count` from number `first` on, of one frame."""
        return next((call for number in _numbers(first, count) if (call := self.open.get(number)) is not None), None)

    def nobody(self, first: int, count: int) -> None:
        """Ends the `count` requests of one frame from number `first` on: they had no responders."""
        if (watcher := self.unheard.take(first)) is not None:
            watcher()
            return
        meant: str | None = None
        for sequence in _numbers(first, count):
            call = self.open.get(sequence)
            if call is None:
                continue
            if meant is None:  # once: all requests of a frame go to the same agent
                meant = self.meant(call.of) if call.of else ""
            if meant:
                call.fail(NoResponders(f"nobody answers {call.what}: did you mean {meant!r}?"))
            else:
                call.nobody()

    def failed(self, first: int, count: int, error: AgentBusError) -> None:
        """The `count` requests from number `first` on, of one frame, were answered with an error."""
        for sequence in _numbers(first, count):
            call = self.open.get(sequence)
            if call is not None:
                call.refused(error)

    def __iter__(self) -> Iterator[RequestCall]:
        """The open calls."""
        return iter(list(self.open.values()))

    def close(self, error: AgentBusError) -> None:
        """Ends every call with `error`."""
        for call in list(self.open.values()):
            call.fail(error)
        self.open.clear()


class NoResponderTracker:
    """One node's.

    Args:
        deadlines: the node's.
    """

    __slots__ = ("_deadlines", "_last", "_looks", "_nobody")

    def __init__(self, deadlines: DeadlineQueue) -> None:
        self._deadlines = deadlines
        self._nobody: dict[int, Callable[[], None]] = {}  # by the frame's number; numbers ascend
        self._last = 0  # the newest frame at the last look
        self._looks = False  # whether the next look is due

    def __len__(self) -> int:
        return len(self._nobody)

    def watch(self, number: int, nobody: Callable[[], None]) -> None:
        """Remembers to call `nobody` for the frame of that number."""
        if len(self._nobody) >= MOST:
            del self._nobody[next(iter(self._nobody))]
        self._nobody[number] = nobody
        if not self._looks:
            self._last = number - 1
            self._look_later()

    def take(self, number: int) -> Callable[[], None] | None:
        """What is to be done for the frame of that number, once; None for an unknown one."""
        return self._nobody.pop(number, None)

    def expire(self) -> None:
        """Forgets the frames that were there at the last look."""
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
    """The sequence numbers of a frame. The count comes from a subject that others can choose, so it is bounded."""
    return range(first, first + min(count, MAX_FRAME_MESSAGES))
