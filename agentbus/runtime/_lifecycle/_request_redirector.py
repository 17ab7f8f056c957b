"""Hands requests back to their callers while a singleton or a checkpointed agent waits for its successor.

If the last member of a queue group unsubscribes while a request travels between two servers, NATS drops the request
without notifying the caller. A stopping copy therefore stays in its queue groups until the successor has joined them.
The stopping copy answers with `NotStarted`, so the callers send their requests again.

A server first looks up the members of a group, and then delivers the request. It drops a request from another server
if all of these members have unsubscribed between the two steps, even if a new member has subscribed meanwhile. In a
cluster, the subscriptions of an agent and those of its redirector must therefore overlap.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from ..._concurrency._tasks import cancel, spawn
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import NotStarted, full_name
from ...messaging._requests._redelivery import MAX_PAUSE_S, PAUSE_S, STANDBY_S
from ...transports._extensions import extensions_of
from ...transports._interface import Subscription
from .._behaviors._behavior_worker import BehaviorWorker, answer

OVERLAP_S = 0.02
"""Seconds within which even a busy server delivers a request whose receivers it has looked up."""


def _needs_overlap(bus: Bus) -> bool:
    """A single server tells the caller that a request has found no receiver, so the caller sends it again."""
    return extensions_of(bus.transport).clustered and bus.transport.connected


async def overlap_subscriptions(bus: Bus) -> None:
    """Waits until the newest subscriptions can replace older ones without the loss of a request."""
    if _needs_overlap(bus):
        with suppress(AgentBusError):
            await bus.transport.flush(timeout_s=STANDBY_S)
            await asyncio.sleep(OVERLAP_S)


async def open_ahead(bus: Bus, redirectors: Sequence[RequestRedirector]) -> None:
    """Opens the redirectors with an overlap. Their agents must unsubscribe as soon as this function returns."""
    if not _needs_overlap(bus):
        return
    subscribed = [each for each in redirectors if each.subscribe()]
    try:
        if subscribed:
            await overlap_subscriptions(bus)
    finally:
        for each in subscribed:
            each.watch()


class RequestRedirector:
    """The subscriptions that replace an agent's own subscriptions during a handover.

    Attributes:
        intercept: is called with each request, and returns whether it has taken the request. See `_nested_calls`.
    """

    def __init__(self, host: AgentView) -> None:
        self._host = host
        self._subscriptions: list[Subscription] = []
        self._watcher: asyncio.Task[None] | None = None
        self.intercept: Callable[[BehaviorWorker, Inbound], bool] | None = None

    def open(self) -> None:
        """Subscribes until a successor has subscribed, or no standby answers. A second call does nothing."""
        if self.subscribe():
            self.watch()

    def subscribe(self) -> bool:
        """The first step of `open`. Returns whether it has subscribed, in which case `watch` must follow."""
        host = self._host
        bus = host.port.bus
        if self._subscriptions or not host.behaviors.rpc or bus.closed:
            return False
        # Pings have a subject of their own, so they reach only a copy that works.
        for spec in host.behaviors.rpc:
            kind = full_name(spec.type)
            receive = partial(self._receive, host.worker_of(spec))
            self._subscriptions.append(bus.listen(bus.subjects.agent(host.name, kind), receive, kind, host.name))
            self._subscriptions.append(bus.listen(bus.subjects.any(kind), receive, kind, "any"))
        return True

    def watch(self) -> None:
        """The second step of `open`. An agent that is still subscribed would be mistaken for its own successor."""
        if self._subscriptions:
            self._watcher = spawn(self._close_when_replaced(), f"{self._host.name}: await the successor")

    def close(self) -> None:
        """Unsubscribes at once."""
        cancel(self._watcher)
        self._unsubscribe()

    async def finish(self, deadline: float) -> None:
        """Waits for the successor until the loop time `deadline`, and answers the last requests."""
        if self._watcher is None:
            return
        bus = self._host.port.bus
        try:
            await asyncio.wait([self._watcher], timeout=deadline - bus.loop.time())
        finally:
            self.close()
        with suppress(AgentBusError):
            await bus.transport.flush(timeout_s=STANDBY_S)

    async def _close_when_replaced(self) -> None:
        port = self._host.port
        name = self._host.name
        started_s = port.bus.loop.time()
        while await port.has_standby(name, STANDBY_S) and not await port.answers_ping(name, STANDBY_S):
            waited_s = port.bus.loop.time() - started_s
            await asyncio.sleep(min(max(PAUSE_S, waited_s / 4), MAX_PAUSE_S))
        self._unsubscribe()

    def _unsubscribe(self) -> None:
        for subscription in self._subscriptions:
            subscription.drain()
        self._subscriptions = []

    def _receive(self, worker: BehaviorWorker, inbound: Inbound) -> None:
        if self.intercept is not None and self.intercept(worker, inbound):
            return
        error = NotStarted(f"{self._host.name}.{worker.spec.name}: its agent is stopping")
        for index in range(len(inbound.frame.payloads)):
            answer(self._host, inbound, index, error)
