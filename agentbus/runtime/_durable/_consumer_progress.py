"""Shows how far a singleton without stored state has caught up with its consumer on the broker."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import TYPE_CHECKING

from ...transports._interface import ConsumerSpec, Inspecting, Transport, last_confirmed
from ...transports._stream_specs import DetailedPosition

if TYPE_CHECKING:
    from ._durable_worker import DurableWorker

STALL_S = 0.5
"""The event loop has stalled if a callback that is due twice in this time has not run."""


class ConsumerProgress:
    """Observes a consumer that has one worker, on an `Inspecting` transport. The methods can raise `AgentBusError`."""

    def __init__(self, transport: Transport, spec: ConsumerSpec, worker: DurableWorker) -> None:
        self._transport, self._spec, self._worker = transport, spec, worker

    async def mark_end(self, *, confirmed: bool) -> Callable[[], Awaitable[Hashable]]:
        """Find the last stored event, and return a function that describes the work that remains up to that event.

        The function's result changes with each progress, and is false when no work remains.
        """
        transport, spec, worker = self._transport, self._spec, self._worker
        assert isinstance(transport, Inspecting)
        read = partial(last_confirmed, transport) if confirmed else transport.last
        newest = await asyncio.gather(*(read(spec.stream, pattern) for pattern in spec.filters))
        end = max(filter(None, newest), key=lambda event: event.sequence, default=None)

        async def remaining() -> Hashable:
            if end is None:
                return ()
            if held := frozenset(job.sequence for job in worker.held if job.sequence <= end.sequence):
                return held
            position = await transport.consumer_position(spec.stream, spec.name)
            if position.reached < end.sequence and position.waiting:
                return (position.reached,)
            if not isinstance(position, DetailedPosition) or position.settled_up_to >= end.sequence:
                return ()
            # The broker does not say which events wait for a retry. Any others are with the previous holder, until
            # `ack_wait_s` has passed, or have just arrived here.
            later = sum(job.sequence > end.sequence and job.attempt == 1 for job in worker.held)
            elsewhere = position.unsettled - position.redelivered - worker.awaiting_retry() - later
            arrived = any(job.sequence <= end.sequence for job in worker.held)
            return (position.settled_up_to,) if elsewhere > 0 or arrived else ()

        return remaining

    async def is_receiving(self) -> bool:
        """Observe the consumer for `STALL_S`, and return whether stored events arrive."""
        assert isinstance(self._transport, Inspecting)
        await asyncio.sleep(STALL_S)
        position = await self._transport.consumer_position(self._spec.stream, self._spec.name)
        return bool(self._worker.held) or not position.waiting
