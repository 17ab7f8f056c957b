"""Finds the lines at which a suspended task waits.

`Task.get_stack` returns only the outermost frame. This module follows the awaited coroutines and async generators, and
continues into the tasks behind ``gather``, ``wait``, ``wait_for``, ``shield``, ``as_completed`` and a
``TaskGroup``.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterator
from itertools import islice
from types import FrameType
from typing import Any

MAX_TASKS = 64
"""The number of tasks that are followed from one task."""


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return frame.f_globals.get("__name__", "")


def await_chains(task: asyncio.Task[Any]) -> Iterator[list[FrameType]]:
    """Yield the frames that lead to each place where a task waits, outermost first and without asyncio's frames."""
    return _chains(task, {task})


def suspended_frames(task: asyncio.Task[Any]) -> list[FrameType]:
    """Return the frames of one task, outermost first."""
    return [frame for _, frame in _calls(task)]


def waits_for_lock(task: asyncio.Task[Any]) -> bool:
    """Return whether a task waits for a lock or a semaphore of asyncio."""
    return any((module_of(each), each.f_code.co_name) == ("asyncio.locks", "acquire") for _, each in _calls(task))


def timeout_of(task: asyncio.Task[Any]) -> float | None:
    """Return the loop time at which the last ``asyncio.timeout`` or ``wait_for`` around a task's wait expires."""
    deadlines = (each.when() for each in _held(task) if type(each) is asyncio.Timeout)
    return max((each for each in deadlines if each is not None), default=None)


def has_timeout(task: asyncio.Task[Any], is_relevant: Callable[[FrameType], bool]) -> bool:
    """Return whether one of these frames of a task is in ``asyncio.timeout``, or in a ``wait`` with a timeout."""
    for call, frame in _calls(task):
        if not is_relevant(frame):
            continue
        if module_of(frame) == "asyncio.tasks" and frame.f_locals.get("timeout") is not None:
            return True
        # A variable can still hold a timeout whose block has ended. That timeout has no timer.
        timeouts = (each for each in gc.get_referents(call) if type(each) is asyncio.Timeout)
        if any(getattr(each, "_timeout_handler", True) for each in timeouts):
            return True
    return False


def _held(task: asyncio.Task[Any]) -> Iterator[Any]:
    """Yield the local values of a task's calls, including their open context managers and iterators."""
    for call, _ in _calls(task):
        yield from gc.get_referents(call)


def _chains(task: asyncio.Task[Any], seen: set[asyncio.Task[Any]]) -> Iterator[list[FrameType]]:
    frames = suspended_frames(task)
    own = [frame for frame in frames if not module_of(frame).startswith("asyncio.")]
    unseen = (each for each in awaited_tasks(task, frames) if each not in seen)
    children = list(islice(unseen, MAX_TASKS - len(seen)))
    seen.update(children)
    if not children:
        yield own
    for child in children:
        for chain in _chains(child, seen):
            yield own + chain


def _calls(task: asyncio.Task[Any]) -> Iterator[tuple[object, FrameType]]:
    awaited: Any = task.get_coro()
    while awaited is not None:
        if type(awaited).__name__.startswith("async_generator_"):  # One step of a generator has no attribute for it.
            steps: list[Any] = gc.get_referents(awaited)
            awaited = next((each for each in steps if hasattr(each, "ag_frame")), None)
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None)
        if frame is None:
            return
        yield awaited, frame
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)


def awaited_tasks(task: asyncio.Task[Any], frames: list[FrameType]) -> Iterator[asyncio.Task[Any]]:
    """Return the unfinished tasks for which a task with these suspended frames waits.

    asyncio's public call graph leads only from a task to those that await it, so this reads private names. If one of
    these names changes, a chain only ends early.
    """
    future = getattr(task, "_fut_waiter", None)
    found: list[Any] = [future, *getattr(future, "_children", ())]
    if frames and module_of(frames[-1]) in ("asyncio.tasks", "asyncio.taskgroups"):
        names = frames[-1].f_locals
        found += [names.get("fut"), *names.get("fs", ()), *getattr(names.get("self"), "_tasks", ())]
        found += getattr(names.get("fut"), "_children", ())
    for callback, _ in getattr(future, "_callbacks", None) or ():
        if getattr(callback, "__qualname__", "").startswith("shield."):
            found += [cell.cell_contents for cell in callback.__closure__]
    if any(frame.f_code.co_name == "_wait_for_one" for frame in frames):
        for each in _held(task):
            if type(each).__name__ == "_AsCompletedIterator":
                found += getattr(each, "_todo", ())
    return (each for each in found if hasattr(each, "get_coro") and not each.done())
