"""Threads that are used again: to start one takes longer than most short functions, and holds up the event loop."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import TypeAlias

MOST = 16
"""Threads that wait for work, at most. All are daemons: they do not delay the end of the program."""

_Jobs: TypeAlias = SimpleQueue[tuple[str, Callable[[], None]]]
_idle: deque[_Jobs] = deque()
os.register_at_fork(after_in_child=_idle.clear)  # threads stay in the parent


def in_thread(name: str, job: Callable[[], None]) -> None:
    """Runs `job`, which must not raise, in a thread of that name. Raises `RuntimeError` if there can be no more."""
    try:
        jobs = _idle.pop()
    except IndexError:
        jobs = _Jobs()
        threading.Thread(target=_serve, args=(jobs,), name=name, daemon=True).start()
    jobs.put((name, job))


def _serve(jobs: _Jobs) -> None:
    thread = threading.current_thread()
    while True:
        thread.name, job = jobs.get()
        job()
        del job  # and all that it refers to
        if len(_idle) >= MOST:
            return
        thread.name = "agentbus: idle"
        _idle.append(jobs)
