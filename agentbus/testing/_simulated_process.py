"""Simulated processes, which track the node that each task belongs to.

A task belongs to the process whose code created it. A received message is handled in the receiver's process, not in the
sender's. A crash can thus end everything that a real process would lose, including tasks that agents created
themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from enum import Enum, auto
from typing import Any

from .._concurrency._tasks import cancel_and_wait, spawn
from .._support._storage_defaults import STORAGE_S
from ..agents._agent import Agent
from ..agents._supervision import Supervision
from ..errors import Closed
from ..runtime._node import Node
from ..transports._interface import ConsumerSpec, Headers, Job, Receiver, StoredMessage
from ..transports.memory._consumer import PullSubscription
from ..transports.memory._ordered_consumer import MemoryOrderedConsumer
from ..transports.memory._subscription_trie import MemorySubscription
from ..transports.memory._transport import MemoryBroker, MemoryTransport


class ProcessState(Enum):
    """Determines what `ReadyQueue` does with the callbacks of a process."""

    RUNNING = auto()
    PAUSED = auto()
    CRASHED = auto()


class Process:
    """The simulated process of one node, from its start until it stops or crashes.

    Attributes:
        state: The current state. Use `change_state` to change it.
        held: The callbacks that have become due during a pause, oldest first.
    """

    def __init__(self, name: str, life: int) -> None:
        self.name = name
        self.life = life
        self.state = ProcessState.RUNNING
        self.held: list[asyncio.Handle] = []
        self._context = copy_context()
        self._context.run(_current.set, self)

    def run(self, function: Callable[..., object], *args: Any) -> None:
        """Call a function inside this process. If the process is paused, the call waits for the end of the pause."""
        if self.state is ProcessState.PAUSED:
            self.held.append(asyncio.Handle(function, args, asyncio.get_running_loop(), self._context.copy()))
        else:
            self._context.copy().run(function, *args)

    def change_state(self, state: ProcessState) -> None:
        """Change the state, and return the held callbacks to the loop, ahead of all newer callbacks."""
        self.state = state
        if self.held:
            vars(asyncio.get_running_loop())["_ready"].extendleft(reversed(self.held))
            self.held.clear()

    @contextmanager
    def entered(self) -> Generator[None]:
        """Run the ``with`` block inside this process."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


_current: ContextVar[Process | None] = ContextVar("agentbus simulated process", default=None)


def process_of(context: Context | None) -> Process | None:
    """Return the process of a context, or of the calling code if `context` is None. The scenario has no process."""
    return _current.get() if context is None else context.get(_current)


def adopt(context: Context | None) -> None:
    """Assign an empty context to the calling process. Code that drops its context variables stays in its process."""
    if context is not None and not context and (process := _current.get()) is not None:
        context.run(_current.set, process)


def outside_processes() -> Context:
    """Return a copy of the current context that no pause or crash affects."""
    context = copy_context()
    context.run(_current.set, None)
    return context


class SimulatedTransport(MemoryTransport):
    """A memory transport that calls its receivers inside a simulated process."""

    def __init__(self, broker: MemoryBroker, process: Process) -> None:
        super().__init__(broker, name=process.name)
        self._process = process

    def link_lost(self, reason: str) -> None:
        self._process.run(super().link_lost, reason)

    def link_back(self) -> None:
        self._process.run(super().link_back)

    def hold_traffic(self, fault: str) -> None:
        """Hold the messages in both directions until `release_traffic`, or until the connection breaks."""
        if self._link.up:
            self._exchange.network.freeze(self._link, fault)

    def release_traffic(self, fault: str) -> None:
        """End `hold_traffic` for one fault."""
        self._exchange.thaw(self._link, fault)

    def break_connection(self, reason: str) -> None:
        """Lose the connection and its messages in flight."""
        if self._link.up:
            self._exchange.cut(self._link, reason)
            self.link_lost(reason)

    def remove_routes(self) -> None:
        """Make the broker forget the subscriptions until the next connection."""
        for interest in self._interests:
            self._exchange.routes.remove(interest)

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> MemorySubscription:
        def receive(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
            self._process.run(receiver, subject, body, reply, headers)

        return super().subscribe(subject, receive, queue)

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = STORAGE_S
    ) -> PullSubscription:
        return await super().consume(spec, lambda job: self._process.run(receiver, job), timeout_s=timeout_s)

    async def follow(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None = None,
        timeout_s: float = STORAGE_S,
    ) -> MemoryOrderedConsumer:
        def receive(message: StoredMessage) -> None:
            self._process.run(receiver, message)

        return await super().follow(stream, filters, receive, after=after, timeout_s=timeout_s)


class SimulatedNode(Node):
    """A node that starts its agents inside a simulated process. In every other way it is the production `Node`.

    Args:
        process: The process of the node.
        broker: The broker of the simulation.
        restart: Called when self-healing has stopped the node, which must be started again.
        options: The options of `Node`.
    """

    def __init__(
        self, process: Process, broker: MemoryBroker, *, restart: Callable[[], None] = lambda: None, **options: Any
    ) -> None:
        self.process = process
        self.has_started = False
        self.added_by_scenario: list[str] = []  # A restart omits these agents.
        self._start_again = restart
        self.wire = SimulatedTransport(broker, process)
        super().__init__(transport=self.wire, name=process.name, **options)

    async def start(self, *, timeout_s: float = 10.0) -> None:
        await self._in_its_process(self._start_in_process(timeout_s), "start")

    async def _start_in_process(self, timeout_s: float) -> None:
        await super().start(timeout_s=timeout_s)
        self.has_started = True

    async def add(self, agent: Agent, *, name: str | None = None, supervision: Supervision | None = None) -> None:
        await self._in_its_process(super().add(agent, name=name, supervision=supervision), "add")
        if process_of(None) is None:
            self.added_by_scenario.append(name or type(agent).__name__)

    async def stop(self) -> None:
        if self._state.state != "stopped":
            with self.process.entered():  # A pause or a crash must interrupt the shutdown too.
                self._state.end()
        try:
            await super().stop()
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            if self.process.state is not ProcessState.CRASHED or caller is None or caller.cancelling():
                raise

    @property
    def is_running(self) -> bool:
        """Whether the node has started, and is not about to exit."""
        return self.has_started and self._state.state == "running" and not (self._state.ending or self._state.given_up)

    async def wait_for_exit(self) -> None:
        """Wait until `Node.run` would end. Unlike with `run`, a cancellation does not stop the node."""
        over = self._state._over  # pyright: ignore[reportPrivateUsage]
        assert over is not None
        await over.wait()

    def _restart(self, agent: str, reason: str) -> None:
        super()._restart(agent, reason)
        self._start_again()

    async def _in_its_process(self, work: Coroutine[Any, Any, None], what: str) -> None:
        """Await `work` in a task of the node's process. Raises `Closed` if the process crashes first."""
        with self.process.entered():
            task = spawn(work, f"{self.name}: {what}", expected=BaseException)
        try:
            await asyncio.wait([task])
        finally:
            await cancel_and_wait(task)
        if task.cancelled():
            raise Closed(f"node {self.name!r} crashed meanwhile ({what})")
        task.result()

    def crash(self) -> None:
        """Cut the connection, and cancel everything. After this returns, the node sends no more messages."""
        self.process.change_state(ProcessState.CRASHED)
        self.wire.vanish()
        ending = self.abort()
        try:
            ending.send(None)  # drive the coroutine directly, so that no other code runs first
        except StopIteration:
            return
        raise AssertionError(f"node {self.name!r} waits in abort(), which must not wait once its transport is closed")
