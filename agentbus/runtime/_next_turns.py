"""A worker's task between two requests that come soon after one another.

Within one process an answer reaches its requester, and its next request the worker, within a turn of the event loop or
a few. A task that looks for it in each of these turns takes less than half the time of a new task for each request.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._behavior_worker import Worker

TURNS = 4
"""Turns of the event loop in which a task looks for another request before it ends."""


class Beginnings:
    """What begins on one node, so that messages to several workers begin in the order in which they came.

    Args:
        bus: the node's: see `Bus.shared`.

    Attributes:
        tasks: how many tasks workers have started.
        woken: workers whose waiting task has got a message and has not begun with it, in order; and `tasks` at its
            arrival.
    """

    __slots__ = ("tasks", "woken")

    def __init__(self, bus: object) -> None:
        del bus
        self.tasks = 0
        self.woken: dict[Worker, int] = {}


class NextTurns:
    """To be awaited by a worker's task that has nothing to do. Returns whether something has come into the mailbox,
    after `TURNS` turns at the latest. One task of a worker waits so; for others it returns at once."""

    __slots__ = ("_worker",)

    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    def __await__(self) -> Generator[None, None, bool]:
        worker = self._worker
        if worker.idle:
            return False
        worker.idle = 1
        beginnings = worker.beginnings
        woken = beginnings.woken
        try:
            for _ in range(TURNS):
                tasks = beginnings.tasks
                yield
                if worker.mailbox.size:
                    # Step 1: tasks that were started before this message came begin in the next turn.
                    if woken.get(worker, tasks) != tasks:
                        yield
                    # Step 2: waiting tasks that were woken earlier begin first.
                    if len(woken) > 1:
                        for _ in range(TURNS):
                            if next(iter(woken)) is worker:
                                break
                            yield
                    return True
        finally:
            worker.idle = 0
            woken.pop(worker, None)
        return False
