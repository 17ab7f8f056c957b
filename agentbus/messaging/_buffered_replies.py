"""Answers that were made while there was no link: they are sent as soon as there is one again.

A broker that was away loses all its clients, and they come back one by one. So the broker is asked to say if nobody has
got an answer. Then it is sent once more, after a pause that grows each time, as the requester may be gone for good. A
requester that has stopped waiting ignores it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from ._deadline_queue import DeadlineQueue
from ._frames import Frame

PAUSE_S = 0.25
"""Seconds between two looks for a link, and before an answer that nobody has got is sent again."""
GROWTH = 1.5
"""How much longer each further pause of such an answer is."""
KEPT_S = 30.0
"""Seconds after which an answer is given up."""
MOST_BYTES = 16 << 20
"""Bytes of answers that wait at most; the oldest are given up."""


class BufferedReplies:
    """One node's.

    Args:
        bus: the node's.
    """

    def __init__(
        self,
        deadlines: DeadlineQueue,
        *,
        connected: Callable[[], bool],
        age_us: Callable[[Frame], int],
        resend: Callable[[str, Frame, Callable[[], None], bool], None],
        lost: Callable[[Frame], None],
    ) -> None:
        self._deadlines = deadlines
        self._connected = connected
        self._age_us = age_us
        self._resend = resend
        self._lost = lost
        self._loop = asyncio.get_running_loop()
        self._closed = False
        self._waiting: deque[tuple[str, Frame, float, float]] = deque()  # the last pause, and when it ends
        self._size = 0
        self._looks = False  # whether the next attempt is due

    def keep(self, subject: str, frame: Frame, pause_s: float = 0.0) -> None:
        """Sends that frame of answers later, `pause_s` from now at the earliest, unless it is too old by now."""
        # The pauses before this one are twice as long together. They count, too, as a node's clock may stand still.
        if self._closed or self._age_us(frame) > KEPT_S * 1e6 or 3 * pause_s > KEPT_S:
            self._lost(frame)
            return
        self._wait(subject, frame, pause_s, self._loop.time() + pause_s)
        while self._size > MOST_BYTES:
            self._lost(self._next()[1])

    def _wait(self, subject: str, frame: Frame, pause_s: float, due_s: float) -> None:
        self._waiting.append((subject, frame, pause_s, due_s))
        self._size += _size(frame)
        if not self._looks:
            self._looks = True
            self._deadlines.add_in(self, PAUSE_S)

    def expire(self) -> None:
        """Sends what is due, if there is a link."""
        self._looks = False
        now = self._loop.time()
        for _ in range(len(self._waiting)):
            subject, frame, pause_s, due_s = self._next()
            if not self._connected():
                self.keep(subject, frame)
            elif due_s > now:
                self._wait(subject, frame, pause_s, due_s)
            else:
                nobody = partial(self.keep, subject, frame, GROWTH * pause_s or PAUSE_S)
                self._resend(subject, frame, nobody, pause_s > 0.0)

    def close(self) -> None:
        """Gives all up."""
        self._closed = True
        while self._waiting:
            self._lost(self._next()[1])

    def _next(self) -> tuple[str, Frame, float, float]:
        waiting = self._waiting.popleft()
        self._size -= _size(waiting[1])
        return waiting


def _size(frame: Frame) -> int:
    return sum(map(len, frame.payloads))
