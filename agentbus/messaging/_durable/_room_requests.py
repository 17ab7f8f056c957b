"""Lets a node with an identity have a full stream enlarged, which only an enroller may do.

Only the node knows that the reader which fills a stream is itself waiting to publish. The node therefore stores a
request in ``{realm}.seen.{node}.reader.room.{stream}``. The request names the size at which it was made, so that it
enlarges the stream only once, however many enrollers read it.
"""

from __future__ import annotations

import asyncio
from typing import cast

from ..._support._storage_defaults import REPLICAS
from ...transports._interface import Inspecting, StreamState, Transport
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from .._ports._room_gate import POLL_S, WARN_AT
from ._durable_streams import seen_spec

ANSWER_S = 5.0
"""Seconds for which a node waits for an enroller. A node that is still blocked then repeats its request."""
VALID_S = 60.0


async def request_room(bus: Bus, stream: str, state: StreamState) -> bool:
    """Ask the enrollers to enlarge a stream, and return whether it has grown. Raises `AgentBusError`."""
    subject = _subject(bus.subjects.realm, bus.node, stream)
    await bus.transport.store(subject, _size_of(state), message_id=unguessable_id(f"{subject}:{bus.clock_us()}"))
    deadline = bus.loop.time() + ANSWER_S
    while bus.loop.time() < deadline:
        await asyncio.sleep(POLL_S)
        if (await cast("Inspecting", bus.transport).stream_state(stream)).limits != state.limits:
            return True
    return False


async def is_room_requested(transport: Transport, realm: str, stream: str, state: StreamState) -> bool:
    """Return whether a stream should be enlarged for a node. Raises `AgentBusError`."""
    if state.fullest[1] < WARN_AT * state.lent:  # Any member can write a request.
        return False
    request = await transport.last(seen_spec(realm, REPLICAS).name, _subject(realm, "*", stream))
    return request is not None and request.body == _size_of(state) and state.time_s - request.time_s < VALID_S


def _subject(realm: str, node: str, stream: str) -> str:
    return f"{realm}.seen.{node}.reader.room.{stream}"


def _size_of(state: StreamState) -> bytes:
    return f"{state.limits.max_bytes} {state.limits.max_messages}".encode()
