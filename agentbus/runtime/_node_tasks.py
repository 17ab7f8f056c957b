"""Connects the internal tasks without which a node cannot work to that node.

Each long-lived task has one of three owners for an unexpected error. A task of the node stops the node, through this
module. A task of an agent restarts the agent, through `AgentView.task_failed`. A task that only observes, or that holds
no state, is started again by `restarting`, because a defect in a monitor must not stop a working node.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from ..agents._request_and_gather import Speaker
from ..errors import Closed


class NodeTasks:
    """Receives the errors of a node's tasks: ``spawn(..., on_failure=bus.shared(NodeTasks).failed)``.

    Attributes:
        on_failure: stops the node. The node sets it.
    """

    def __init__(self, _bus: object) -> None:
        self.on_failure: Callable[[Exception], None] | None = None

    def failed(self, error: BaseException) -> None:
        """Reports the error that has ended a task. `SystemExit` and `KeyboardInterrupt` already end the program."""
        if isinstance(error, Exception) and self.on_failure is not None:
            self.on_failure(error)


def fail_node(speaker: Speaker, error: BaseException) -> None:
    """Like `NodeTasks.failed`, for a task that has only the node's sending methods."""
    with suppress(Closed):  # The node is already stopping.
        speaker._port().bus.shared(NodeTasks).failed(error)  # pyright: ignore[reportPrivateUsage]
