"""The queries with which a new entity examines other readers of its events."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from ...agents._agent_and_node_views import AgentView
from ...agents._handler_context import Context
from ...errors import DeadlineExceeded, NoResponders, SchemaMismatch, Unauthorized
from ...messaging._durable._realm_event_history import HistoryWriter
from ...storage._pending_write import REFUSALS
from ...transports._stream_specs import NoStream
from .._codec import DeleteEntityKey
from .._store import EntityStore

DESCRIBE_S = 2.0


async def has_events(store: EntityStore, patterns: Iterable[str], after: int, until: int, *, count: int = 1) -> bool:
    """Return whether the log has at least `count` matching events between two sequence numbers."""
    found: set[int] = set()
    for pattern in patterns:
        sequence = after
        while sequence < until and len(found) < count:
            event = await store.transport.after(store.streams.log, pattern, sequence)
            if event is None or event.sequence > until:
                break
            sequence = event.sequence
            found.add(sequence)
    return len(found) >= count


async def bucket_value(store: EntityStore, bucket: str, key: str) -> bytes:
    """Return a value from a bucket that may be missing or forbidden."""
    name = f"{store.streams.subjects.realm}_{bucket}"
    try:
        stored = await store.transport.last(f"KV_{name}", f"$KV.{name}.{key}")
    except (*REFUSALS, NoStream, Unauthorized):
        return b""
    return stored.body if stored else b""


def durable_key(consumer: str) -> str:
    """Return the key under which a checkpointed agent records a durable name of its first release."""
    return f"reads.{consumer}"


async def is_active(host: AgentView, agent: str) -> bool:
    """Return whether an agent runs, or starts on this node. Copies of the starting entity do not count."""
    if agent != host.name and agent in host.port.bus.shared(HistoryWriter).agents:
        return True
    try:
        with suppress(DeadlineExceeded, SchemaMismatch):  # The agent is frozen, or its description is invalid.
            description = await Context(host).describe(agent, timeout_s=DESCRIBE_S)
            is_entity = description.behavior_for(DeleteEntityKey) is not None  # A checkpointed agent lacks it.
            return agent != host.name or not is_entity
    except NoResponders, Unauthorized:
        return False
    return True
