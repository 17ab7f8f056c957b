"""Short pauses for programs of many objects: Python's garbage collector looks at fewer of them at a time.

A full collection looks at each object that could be part of a cycle, while all else waits: 0.15 s for 10,000 agents.
Here, the objects that are left after a long one are set aside (`gc.freeze`), and the next one looks at newer objects
only.

What is set aside is freed as usual when nothing refers to it, but garbage in cycles stays. So all objects are looked at
again when the program has twice as many as the last time. Memory is bounded: such garbage takes at most as much as was
in use then.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress

__all__ = ["short_pauses"]

LONG_S = 0.005
"""Seconds of processor time after which the objects that a full collection has left are set aside."""
GENERATIONS = 1
"""Collections of the middle generation before a full one: some 15,000 new objects come together until then."""
GROWTH = 2
"""How many times as much memory is in use when all objects are looked at again."""


@contextmanager
def short_pauses(clock: Callable[[], float] = time.thread_time) -> Generator[None]:
    """Keeps the collector's pauses short, for the whole process, as long as the block runs. `agentbus.run` and
    ``agentbus run`` do so by themselves. A program that starts a `Node` enters the block when its agents have started.
    That takes one full collection.

    Changes nothing where the program has switched the collector off. On leaving, the collector is as before, but looks
    at all objects again, also at those that the program itself had frozen.

    Args:
        clock: processor time of the present thread, seconds.
    """
    if not gc.isenabled() or not hasattr(gc, "freeze"):
        yield
        return
    hear, before = _Collections(clock), gc.get_threshold()
    gc.callbacks.append(hear)
    gc.set_threshold(*before[:2], GENERATIONS)
    try:
        gc.collect()
        yield
    finally:
        gc.callbacks.remove(hear)
        gc.set_threshold(*before)
        gc.unfreeze()


class _Collections:
    """Is told of each collection: see `gc.callbacks`."""

    __slots__ = ("_began_s", "_clock", "_due", "_in_use")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began_s = 0.0
        self._due = True  # whether the next full collection looks at all objects
        self._in_use = 0  # blocks of memory, after the last one that did

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if info["generation"] < 2:
            return
        if phase == "start":
            if self._due:
                gc.unfreeze()
            self._began_s = self._clock()
            return
        long = self._clock() - self._began_s >= LONG_S
        if self._due:
            self._in_use = sys.getallocatedblocks()
        if long:
            gc.freeze()
            # The next full collection would wait until a quarter more objects are there than this one has left. One
            # that finds nothing sets that number back. It can't begin before this one has returned.
            with suppress(RuntimeError):  # no event loop runs in this thread
                asyncio.get_running_loop().call_soon(gc.collect)
        self._due = long and sys.getallocatedblocks() >= GROWTH * self._in_use
