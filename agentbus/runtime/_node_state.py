"""The course of a node: new -> starting -> running -> stopping -> stopped. It is stopped once, whoever asks for it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Literal, NoReturn
from weakref import WeakSet

from ..agents._requests import Speaker
from ..errors import AgentStopped, Closed
from ._signals import on_signal

if TYPE_CHECKING:
    from ._node import Node


nodes: WeakSet[Node] = WeakSet()
"""Those that have connected."""


def _forked() -> None:
    """Makes the parent's nodes refuse calls in a forked process, where they would wait for ever."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise Closed("this node belongs to the process that has started it: make and start one in each forked process")

    verbs = [name for name in dir(Speaker) if not name.startswith("_")]
    for node in nodes:
        vars(node).update(dict.fromkeys(verbs, refuse))
    nodes.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


State = Literal["new", "starting", "running", "stopping", "stopped"]


class NodeState:
    """One node's.

    Args:
        node: the node's name.
        stop: stops the node; called once.

    Attributes:
        state: how far the node has come.
    """

    def __init__(self, node: str, stop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._node = node
        self._stop = stop
        self.state: State = "new"
        self._over: asyncio.Event | None = None  # the node has stopped, or has a reason to
        self._given_up: AgentStopped | None = None
        self._end: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        """Whether the node was started."""
        return self._over is not None

    def begin(self) -> None:
        """The node starts. Raises `Closed` if it was started before."""
        if self.state != "new":
            raise Closed(f"node {self._node!r} was started before: make a new one")
        self.state = "starting"
        self._over = asyncio.Event()

    def end(self) -> asyncio.Task[None]:
        """The task that stops the node. It is a task of its own, so it goes on when whoever asked for it is
        cancelled."""
        if self._end is None:
            self._end = asyncio.get_running_loop().create_task(self._stop(), name=f"{self._node}: stop")
        return self._end

    def ended(self) -> None:
        """The node has stopped."""
        self.state = "stopped"
        if self._over is not None:
            self._over.set()

    def give_up(self, error: AgentStopped) -> None:
        """The node can't go on: `wait` returns."""
        self._given_up = error
        if self._over is not None and self.state == "running":
            self._over.set()

    async def wait(self, stop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Waits for SIGTERM, SIGINT or the end, then calls `stop`. Raises the error of `give_up`."""
        assert self._over is not None
        loop, asked_to_stop = asyncio.get_running_loop(), asyncio.Event()
        hear_no_more = on_signal(asked_to_stop.set)
        waits = [loop.create_task(event.wait()) for event in (asked_to_stop, self._over)]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
            await stop()
            hear_no_more()
        if self._given_up is not None:
            raise self._given_up

    def not_running(self) -> Closed:
        """Why nothing can be asked of the node now."""
        remedy = {
            "new": "start it first, by `async with`, or by `await node.start()`",
            "starting": "wait until it has started",
        }.get(self.state, "it was stopped, so make and start a new one")
        return Closed(f"node {self._node!r} is not running: {remedy}")
