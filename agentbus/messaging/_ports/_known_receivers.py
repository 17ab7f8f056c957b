"""Distinguishes a restarting entity or durable agent from a misspelt name, by the data that it has stored."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from ..._support._storage_defaults import ENTITY_PREFIX, ONE_KEY_MARKER, ONE_KEY_PREFIX
from ...errors import AgentBusError
from ...transports._interface import has_role
from .._bus import Bus

_TURN_TYPE = "agentbus.wire.v1.TurnAsked"


async def has_stored_work(bus: Bus, name: str, timeout_s: float) -> bool:
    """Return whether the broker shows in time that the agent has run transactions, or has received a durable turn."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for stream, subject in _places(bus, name):
                with suppress(AgentBusError):  # The stream may not exist.
                    if await bus.transport.last(stream, subject) is not None:
                        return True
    return False


def _places(bus: Bus, name: str) -> Iterator[tuple[str, str]]:
    realm = bus.subjects.realm
    if has_role(bus.transport):  # An identity may not read another agent's bucket. See `_reader_records`.
        yield f"agentbus_{realm}_seen", f"{realm}.seen.*.reader.receiver.{name}"
    else:
        bucket = f"{realm}_{ENTITY_PREFIX}{name}"
        yield f"KV_{bucket}", f"$KV.{bucket}.>"
        yield f"KV_{realm}_checkpoints", f"$KV.{realm}_checkpoints.{ONE_KEY_PREFIX.format(agent=name)}types"
        yield f"agentbus_{realm}_log", f"{realm}.marker.*.{ONE_KEY_MARKER}.{name}"  # for another `checkpoint_bucket`
    yield f"agentbus_{realm}_log", f"{bus.subjects.durable(_TURN_TYPE)}.{name}.*"
