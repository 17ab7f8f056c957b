"""Lets retried dead letters use a part of the room that a stream reserves for the events of handlers.

Failed events stay in the log while the dead letter queue is full, and they can fill it. Without that room, no letter
could then leave the queue. The letters stop short of the `ceiling` of the events that their handlers publish.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from ...errors import AgentBusError, StorageFull
from ...transports._interface import Inspecting, Transport
from .._ports._room_gate import OVERHEAD_BYTES, ceiling

RETRY_CEILING = (ceiling(0) + ceiling(1)) / 2


async def write_with_reserve(
    transport: Transport, stream: str, size: int, write: Callable[[int], Awaitable[object]]
) -> None:
    """Call `write` with the number of hops that decides how much of `stream` its `size` bytes may fill."""
    if not await _fits(transport, stream, size):
        try:
            await write(0)
            return
        except StorageFull:  # The handlers may have finished the earlier letters meanwhile.
            if not await _fits(transport, stream, size):
                raise
    await write(1)


async def _fits(transport: Transport, stream: str, size: int) -> bool:
    if isinstance(transport, Inspecting):
        with suppress(AgentBusError):
            state = await transport.stream_state(stream)
            cost = max((size + OVERHEAD_BYTES) / state.limits.max_bytes, 1 / state.limits.max_messages)
            return state.fullest[1] + cost <= RETRY_CEILING
    return False
