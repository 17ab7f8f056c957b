"""Reads the state of a stream and many of its subjects, with one proof that the answers are not stale."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple, cast

from ._extensions import extensions_of
from ._interface import Inspecting, StoredMessage, StreamState, Transport, last_confirmed


class CurrentRead(NamedTuple):
    """A stream's state, and the last message of each subject. The messages are at least as new as the state."""

    state: StreamState
    messages: Sequence[StoredMessage | None]


async def read_current(transport: Transport, stream: str, subjects: Sequence[str] = ()) -> CurrentRead:
    """Return a result that includes every write that was acknowledged before the call.

    The transport must implement `Inspecting`. Raises `StorageFailed`, `NotConnected` or `Unauthorized`.
    """
    subjects = tuple(subjects)  # The caller may change its list meanwhile.
    if (read := await extensions_of(transport).read_current(stream, subjects)) is not None:
        return read
    state = await cast("Inspecting", transport).stream_state(stream)
    return CurrentRead(state, await asyncio.gather(*(last_confirmed(transport, stream, each) for each in subjects)))


async def read_next(transport: Transport, stream: str, subjects: Sequence[str], after: int) -> CurrentRead:
    """Like `read_current`, but return the first message of each subject after a sequence number."""
    subjects = tuple(subjects)  # The caller may change its list meanwhile.
    if (read := await extensions_of(transport).read_current(stream, subjects, after)) is not None:
        return read
    state = await cast("Inspecting", transport).stream_state(stream)
    return CurrentRead(state, await asyncio.gather(*(transport.after(stream, each, after) for each in subjects)))


async def lost_by_leader(transport: Transport, stream: str, filters: Sequence[str], after: int) -> StoredMessage | None:
    """Return the first matching message after a sequence number, if the leader has lost it and another replica has it.

    This takes several round trips in a cluster. Raises as `read_current` does.
    """
    return await extensions_of(transport).lost_by_leader(stream, tuple(filters), after)


async def next_in_any_replica(transport: Transport, stream: str, after: int) -> StoredMessage | None:
    """Return the next message of a stream, even if the leader has lost it. Raises as `read_current` does."""
    found = await transport.after(stream, ">", after)
    if found is not None and found.sequence == after + 1:
        return found
    return await lost_by_leader(transport, stream, (), after) or found
