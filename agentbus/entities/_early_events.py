"""Saves the events of new types that a node publishes while it starts.

Older copies skip these events, because the release is recorded only after the start. Other publishers can wait
for the deployment, but an `@on_start` of the same node cannot. Its events therefore become dead letters.
"""

from __future__ import annotations

from collections.abc import Collection

from .._support._subjects import type_token
from ..agents._agent_and_node_views import AgentView
from ..errors import SchemaMismatch, Unauthorized
from ..messaging._durable._burial import bury
from ._events import CommittedJob
from ._store import EntityStore
from ._type_entries import patterns_of, type_of

MAX_EVENTS = 1000
"""Only this many events of each pattern are examined, because other nodes may publish the type at a high rate."""


async def bury_early_events(
    host: AgentView, store: EntityStore, entries: Collection[str], after: int, until: int
) -> None:
    """Store this node's events of `entries` between two sequence numbers as dead letters."""
    bus = host.port.bus
    error = SchemaMismatch("an older copy skipped this event while its node was starting. Retry the dead letter.")
    jobs: dict[int, tuple[str, CommittedJob]] = {}
    for entry in entries:
        for pattern in patterns_of(entry, bus.subjects):
            jobs |= {job.sequence: (type_of(entry), job) for job in await _between(store, pattern, after, until)}
    for _, (kind, job) in sorted(jobs.items()):
        try:
            is_own = bus.reading.decode_stored(job, kind).frame.epoch == bus.epoch
        except SchemaMismatch, Unauthorized:
            continue
        if is_own:
            consumer = f"{host.name}--{type_token(kind)}"
            await bury(host.port, job, consumer=consumer, behavior=f"{host.name}.start", attempts=0, error=error)
            host.reporting.dead_lettered(host.name, "start", error)


async def _between(store: EntityStore, pattern: str, after: int, until: int) -> list[CommittedJob]:
    found: list[CommittedJob] = []
    while after < until and len(found) < MAX_EVENTS:
        event = await store.transport.after(store.streams.log, pattern, after)
        if event is None or event.sequence > until:
            break
        after = event.sequence
        found.append(CommittedJob(event.subject, event.body, event.headers, event.sequence, event.time_s))
    return found
