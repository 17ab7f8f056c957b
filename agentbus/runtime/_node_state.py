"""The lifecycle state of a node, and the set of connected nodes in this process."""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Literal, NoReturn
from weakref import WeakKeyDictionary, WeakSet

from .._concurrency._tasks import race, spawn
from ..agents._agent import Agent
from ..agents._request_and_gather import Speaker
from ..errors import AgentStopped, Closed
from ._shutdown_signals import on_signal

if TYPE_CHECKING:
    from ._lifecycle._agent_runner import AgentRunner
    from ._node import Node


nodes: WeakSet[Node] = WeakSet()
"""The nodes of this process that have connected."""
identities_in_use: WeakKeyDictionary[Node, tuple[str, str]] = WeakKeyDictionary()
"""The realm and the enrolled name of each node of this process that is starting or running with an identity."""


def _forked() -> None:
    """Makes inherited nodes refuse calls in a forked process. No event loop runs them there, so calls would hang."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise Closed(
            "this node belongs to the process that started it. Create and start a node in each forked process."
        )

    verbs = [name for name in dir(Speaker) if not name.startswith("_")]
    for node in nodes:
        vars(node).update(dict.fromkeys(verbs, refuse))
    nodes.clear()
    identities_in_use.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


class NodeExtension(Agent, ABC):
    """Is passed to a node like an agent, but only observes the node. It has no name, and outlives the connection."""

    @abstractmethod
    async def attach(self, node: Node) -> None:
        """Called before the node connects, or when the extension is added to a running node."""

    @abstractmethod
    async def detach(self) -> None:
        """Called when the node has closed its connection."""

    @abstractmethod
    def agent_running(self, cell: AgentRunner) -> None:
        """Called before an agent handles its first message, and after each restart."""

    @abstractmethod
    def agent_removed(self, cell: AgentRunner) -> None:
        """Called when an agent has ended, before the node forgets it."""


State = Literal["new", "starting", "running", "stopping", "stopped"]


class NodeState:
    """Tracks a node through new -> starting -> running -> stopping -> stopped, and ensures that it stops only once.

    Args:
        node: the node's name.
        stop: stops the node. It is called once.

    Attributes:
        state: the current state.
        given_up: the error that was passed to `give_up`, or None.
    """

    def __init__(self, node: str, stop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self.node = node
        self._stop = stop
        self.state: State = "new"
        self._over: asyncio.Event | None = None  # set when the node has stopped or must stop
        self.given_up: AgentStopped | None = None
        self._end: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        """Whether the node was started."""
        return self._over is not None

    @property
    def ending(self) -> bool:
        """Whether the node was asked to stop."""
        return self._end is not None

    def begin(self) -> None:
        """Marks the node as starting. Raises `Closed` if it was started before."""
        if self.state != "new":
            raise Closed(f"node {self.node!r} was started before. Create a new node.")
        self.state = "starting"
        self._over = asyncio.Event()

    def end(self) -> asyncio.Task[None]:
        """Starts the stop if necessary, and returns its task. The stop has its own task, so that it survives a
        cancelled caller.
        """
        if self._end is None:
            self._end = spawn(self._stop(), f"{self.node}: stop")
        return self._end

    def ended(self) -> None:
        """Marks the node as stopped."""
        self.state = "stopped"
        if self._over is not None:
            self._over.set()

    def give_up(self, error: AgentStopped) -> None:
        """Records that the node cannot continue, which ends `wait`."""
        self.given_up = error
        if self._over is not None and self.state == "running":
            self._over.set()

    async def wait(self, stop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Waits for SIGTERM, SIGINT or the end of the node, and then calls `stop`. Raises the error passed to
        `give_up`.
        """
        assert self._over is not None
        asked_to_stop = asyncio.Event()
        hear_no_more = on_signal(asked_to_stop.set)
        try:
            await race(asked_to_stop.wait(), self._over.wait(), name=f"{self.node}: run")
        finally:
            await stop()
            hear_no_more()
        if self.given_up is not None:
            raise self.given_up

    def not_running(self) -> Closed:
        """Builds the error for a call on a node that is not running."""
        remedy = {
            "new": "start it first with `async with` or `await node.start()`",
            "starting": "wait until it has started",
        }.get(self.state, "it was stopped, so create and start a new one")
        cause = "" if self.given_up is None else f". The cause was: {self.given_up}"
        return Closed(f"node {self.node!r} is not running: {remedy}{cause}")
