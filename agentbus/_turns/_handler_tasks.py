"""Finds the tasks of a turn's handler, because parking the turn for a sleep or an outage would stop all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextvars import Context
from types import FrameType
from typing import Any

from .._concurrency._await_chains import awaited_tasks, suspended_frames

Task = asyncio.Task[Any]


def is_application(frame: FrameType) -> bool:
    """Return whether a frame runs code from outside agentbus."""
    return not str(frame.f_globals.get("__name__")).startswith("agentbus.")


def handler_tasks(root: Task, is_inherited: Callable[[Context], bool]) -> dict[Task, list[Task]]:
    """Return the unfinished tasks of a handler, each with the tasks for which it waits.

    Args:
        root: The task that runs the handler.
        is_inherited: Returns whether a task has its context variables from the handler.
    """
    pending = [root]
    for task in asyncio.all_tasks():
        if is_inherited(task.get_context()) and any(map(is_application, suspended_frames(task)[:1])):
            pending.append(task)
    found: dict[Task, list[Task]] = {}
    while pending:
        if (task := pending.pop()) not in found:
            found[task] = list(awaited_tasks(task, suspended_frames(task)))
            pending += found[task]
    return found


def busy_tasks(tasks: dict[Task, list[Task]], waiting: Collection[Task | None]) -> list[Task]:
    """Return the tasks that wait for something that would not wake a parked turn."""
    return [task for task, awaited in tasks.items() if not awaited and task not in waiting]
