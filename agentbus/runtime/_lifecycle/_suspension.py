"""Suspends an agent whose restarts fail, so that other agents receive its work.

Durable events are returned after the first failed restart, because the broker keeps them. Requests and the events of
queue groups would be lost if no other agent takes them, so they stay in the mailbox until the restarts exceed
`max_restarts`. A singleton needs none of this, because it gives up its lease and its subscriptions at every restart.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ...errors import AgentBusError, error_text
from .._durable._worker_check import is_durable_worker
from ._agent_view import AgentHost
from ._dispatcher import Dispatcher, WorkKind

FLUSH_S = 1.0
RETRY_S = 1.0


async def suspend(host: AgentHost, intake: Dispatcher, *, over_limit: bool) -> None:
    """Unsubscribes an agent that is not running, and returns or refuses its waiting work. Live events stay."""
    intake.suspend(WorkKind.ALL if over_limit else WorkKind.DURABLE)
    if over_limit:
        host.suspended = True
        for worker in host.workers.values():
            worker.resume()  # This refuses the waiting requests.
    for worker in host.workers.values():
        if is_durable_worker(worker) and worker.waiting:
            loop = host.port.bus.loop
            began_s = loop.time()
            with suppress(AgentBusError):  # Without a flush, the broker could deliver the events to this node again.
                await host.port.bus.transport.flush(timeout_s=FLUSH_S)
            await worker.return_unstarted(round_trip_s=loop.time() - began_s)


async def resubscribe(host: AgentHost, intake: Dispatcher) -> None:
    """Restores the subscriptions that `suspend` has ended, and waits for the broker if necessary."""
    while True:
        try:
            return await intake.resume()
        except AgentBusError as error:
            host.log.warning("the restarted agent could not subscribe, and will try again", error=error_text(error))
            await asyncio.sleep(RETRY_S)
