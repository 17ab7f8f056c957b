"""Lets a draining singleton or checkpointed agent answer the requests for which draining handlers wait.

Such an agent hands its requests back, and its callers repeat them until the successor has started. The successor waits
for the running handlers, so a handler that calls back into the agent would deadlock. While a handler waits inside
agentbus, the agent therefore accepts two kinds of requests:

* The request comes later in the causal chain of one of the agent's running handlers or timers.
* The sender is an agent without a subscription, such as another draining singleton.

`_nested_work` runs the durable turns and the jobs of the first kind.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from ..._concurrency._tasks import cancel_and_wait, spawn
from ...agents._behavior_specs import TURNS_OF
from ...errors import AgentBusError, NoResponders
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._requests._ping import PingCall
from ...messaging._requests._redelivery import STANDBY_S
from .._behaviors._behavior_worker import BehaviorWorker
from .._behaviors._running_handlers import RunningHandlers
from ._singleton_runner import SingletonRunner

POLL_S = 0.25


@asynccontextmanager
async def serving_nested_calls(runner: SingletonRunner) -> AsyncGenerator[None]:
    """Accept the nested requests of an agent during a block that waits for its handlers."""
    task = spawn(_NestedCalls(runner).serve(), f"{runner.name}: serve nested calls", expected=AgentBusError)
    try:
        yield
    finally:
        await cancel_and_wait(task)


async def finish_with_nested_calls(runner: SingletonRunner, timeout_s: float) -> None:
    """Wait until one agent has no running handler, or until the timeout."""
    if not runner.tasks():
        return
    now = runner.port.bus.loop.time
    deadline = now() + timeout_s
    async with serving_nested_calls(runner):
        while (tasks := runner.tasks()) and now() < deadline:
            await asyncio.wait(tasks, timeout=deadline - now())


class _NestedCalls:
    def __init__(self, runner: SingletonRunner) -> None:
        self._runner = runner
        self._bus = runner.port.bus
        self._pinged: set[str] = set()  # the senders whose pings are open
        self._draining: set[str] = set()  # the senders whose pings have found no subscription

    async def serve(self) -> None:
        from ._nested_work import NestedTurns, bidding_for_nested_jobs

        redirector = self._runner.redirector
        turns = NestedTurns(self._runner, self._continues_own_chain)
        try:
            with bidding_for_nested_jobs(self._runner, self._continues_own_chain):
                while True:
                    await asyncio.sleep(POLL_S)
                    if await self._may_deadlock():
                        redirector.intercept = self._take
                        redirector.open()  # The successor may have appeared after the start of the stop.
                    await turns.update()
        finally:
            redirector.intercept = None
            turns.close()

    async def _may_deadlock(self) -> bool:
        """Without a successor, a nested request fails at once. It waits for a successor that answers slowly."""
        name = self._runner.name
        is_waiting = any(run.waits_in() for run in self._bus.shared(RunningHandlers).of(name))
        return is_waiting and await self._runner.port.has_standby(name, STANDBY_S) is not False

    def _take(self, worker: BehaviorWorker, inbound: Inbound) -> bool:
        runner = self._runner
        if TURNS_OF + worker.spec.name in runner.workers and not self._continues_own_chain(inbound):
            return False  # The successor can start this turn, which may be long.
        if not (inbound.reply and runner.running and runner.tasks() and self._is_awaited(inbound)):
            return False
        reserved_for = worker.reserved_for
        worker.reserved_for = None
        worker.offer(inbound)
        worker.reserved_for = reserved_for
        return True

    def _is_awaited(self, inbound: Inbound) -> bool:
        frame = inbound.frame
        if frame.source in self._draining or self._continues_own_chain(inbound):
            return True
        # A node that sends a request itself has no subscription either, but only a handler's request has hops.
        if frame.hops and frame.source not in self._pinged:
            self._pinged.add(frame.source)
            self._runner.port.ping(PingCall(self._bus.loop.create_future(), frame.source, self, STANDBY_S))
        return False

    def _continues_own_chain(self, inbound: Inbound) -> bool:
        runner = self._runner
        roots = {inbound.caused(index).first for index in range(len(inbound.frame.payloads))}
        if any(each.startswith(f"{runner.name}:{runner.epoch}:") for each in roots):
            return True
        return any(
            handled is not None and handled.frame.hops < inbound.frame.hops and handled.caused(index).first in roots
            for worker in runner.workers.values()
            for _, handled, index in worker.runs()
        )

    def answered(self, call: PingCall, error: AgentBusError | None) -> None:
        """See `PingListener`. The result applies when the sender repeats its request."""
        self._bus.calls.remove(call)
        self._pinged.discard(call.of)
        if isinstance(error, NoResponders):
            self._draining.add(call.of)
