"""Lets retried dead letters use a part of the room that a stream reserves for the events of handlers.

Failed events stay in the log while the dead letter queue is full, and they can fill it. Without that room, no letter
could then leave the queue. The letters stop short of the `ceiling` of the events that their handlers publish.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from ...errors import AgentBusError, StorageFull
from ...transports._interface import Inspecting, Transport
from .._ports._room_gate import ceiling


async def write_with_reserve[T](
    transport: Transport, stream: str, hops: int, write: Callable[[int], Awaitable[T]]
) -> T:
    """Call `write` with the number of hops that decides how much of `stream` it may fill.

    Args:
        hops: The hops of the letter's event. Events like it may have filled the stream up to their own ceiling.
    """
    if not await _has_room(transport, stream, hops):
        try:
            return await write(0)
        except StorageFull:  # The handlers may have finished the earlier letters meanwhile.
            if not await _has_room(transport, stream, hops):
                raise
    return await write(hops + 1)


async def _has_room(transport: Transport, stream: str, hops: int) -> bool:
    if isinstance(transport, Inspecting):
        with suppress(AgentBusError):
            state = await transport.stream_state(stream)
            return state.fullest[1] / state.lent <= (ceiling(hops) + ceiling(hops + 1)) / 2
    return False
