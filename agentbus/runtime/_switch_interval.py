"""Shorter turns for Python's threads while a function of `Context.work` runs in one.

One thread at a time runs Python code. An event loop gives up its turn at each call of the operating system, and a
thread that computes then keeps it for 5 ms. With 1 ms, an agent beside it answers in less than half the time. The
computation pays only while others want their turn.
"""

from __future__ import annotations

import os
import sys
import threading
from math import isclose
from types import TracebackType

TURN_S = 0.001


class ShortTurns:
    """Within it, turns are short. After the last of its users, they are as the program had them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._before_s = TURN_S

    def __enter__(self) -> None:
        with self._lock:
            self._users += 1
            if self._users == 1:
                self._before_s = sys.getswitchinterval()
                sys.setswitchinterval(min(self._before_s, TURN_S))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        with self._lock:
            if not self._users:  # the process was forked within the block
                return
            self._users -= 1
            ours = isclose(sys.getswitchinterval(), min(self._before_s, TURN_S), rel_tol=0.01)
            if self._users == 0 and ours:  # else the program has set others meanwhile
                sys.setswitchinterval(self._before_s)

    def after_fork(self) -> None:
        """In a forked child, forgets the parent's threads, one of which may have held the lock."""
        self._lock = threading.Lock()
        if self._users:
            self._users = 1
            self.__exit__(None, None, None)


SHORT_TURNS = ShortTurns()
"""Of this process."""
os.register_at_fork(after_in_child=SHORT_TURNS.after_fork)
