"""Lets the handlers of a stopping node finish.

Agents may share resources, so they normally end together after the last handler. However, the successor of a singleton
or of a checkpointed agent cannot start before that agent has ended, and a draining handler may be waiting for the
successor. During a long drain, such an agent therefore ends as soon as it is idle and has a successor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from ..._concurrency._tasks import cancel_and_wait, spawn
from ...messaging._bus import Bus
from ...messaging._requests._redelivery import STANDBY_S
from ._agent_runner import AgentRunner
from ._nested_calls import serving_nested_calls
from ._request_redirector import open_ahead
from ._singleton_runner import SingletonRunner

EVENTS_S = 0.5
"""Seconds after the start of a stop during which waiting live events are still handled."""
POLL_S = 0.25


class StopListeners:
    """Notifies the agents that stop late when the other agents run their stop hooks: ``bus.shared(StopListeners)``.

    Attributes:
        callbacks: the function to call, by the name of its agent. It may be called more than once.
    """

    def __init__(self, _bus: object) -> None:
        self.callbacks: dict[str, Callable[[], None]] = {}


async def finish_handlers(cells: Sequence[AgentRunner], deadline: float, end: Callable[[AgentRunner], object]) -> None:
    """Wait until no handler runs, or until the loop time `deadline`. `end` starts the early end of an agent."""
    if not any(cell.tasks() for cell in cells):
        return
    handovers = [
        spawn(_hand_over_when_idle(cell, end), f"{cell.name}: hand over")
        for cell in cells
        if isinstance(cell, SingletonRunner) and not cell.agent.__agentbus_service__
    ]
    try:
        await _wait_for_handlers(cells, deadline)
    finally:
        await cancel_and_wait(*handovers)
    for cell in cells:
        report_unfinished(cell)


async def begin_stops(bus: Bus, cells: Sequence[AgentRunner]) -> None:
    """End the subscriptions of these agents at the same moment."""
    leaving = [cell for cell in cells if isinstance(cell, SingletonRunner) and cell.redirects_when_stopped]
    try:
        await open_ahead(bus, [cell.redirector for cell in leaving])
    finally:
        for cell in cells:
            cell.begin_stop()


async def wait_for_successors(cells: Sequence[AgentRunner], deadline: float) -> None:
    """Hand back the requests of ended agents until their successors run, or until the loop time `deadline`."""
    await asyncio.gather(*(cell.redirector.finish(deadline) for cell in cells if isinstance(cell, SingletonRunner)))


def report_unfinished(cell: AgentRunner) -> None:
    """Log the handlers that a stop is about to cancel. This is routine for long turns, which continue elsewhere."""
    if tasks := cell.tasks():
        cell.log.info(
            "the drain time has ended, so the running handlers are cancelled",
            behaviors=sorted({worker.spec.name for worker in cell.workers.values() if worker.tasks}),
            count=len(tasks),
            remedy="to let them finish, raise --drain or drain_s",
        )


async def _hand_over_when_idle(cell: SingletonRunner, end: Callable[[AgentRunner], object]) -> None:
    async with serving_nested_calls(cell):
        await asyncio.sleep(EVENTS_S)
        while not cell.port.bus.closed:
            if not cell.tasks() and await cell.port.has_standby(cell.name, STANDBY_S):
                end(cell)
                return
            await asyncio.sleep(POLL_S)


async def _wait_for_handlers(cells: Sequence[AgentRunner], deadline: float) -> None:
    loop = asyncio.get_running_loop()
    # Live events cannot be redelivered, so waiting ones are still handled for a short time.
    events_until = min(deadline, loop.time() + EVENTS_S)
    while (running := [task for cell in cells for task in cell.tasks()]) and loop.time() < deadline:
        waiting = loop.time() < events_until and any(cell.waiting for cell in cells)
        await asyncio.wait(running, timeout=(events_until if waiting else deadline) - loop.time())
        if loop.time() >= events_until:
            for cell in cells:
                cell.drop_waiting()
