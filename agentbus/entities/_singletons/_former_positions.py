"""Finds the position of each durable handler in a checkpoint of agentbus 0.5.0 or earlier, or in the broker.

A singleton stored its positions in its checkpoint. Any other agent had consumers, and its checkpoint could contain
positions inherited from other durable names. The broker reports how many events of a consumer are unfinished, but
not which ones. If that count does not identify the events, we wait until the broker delivers them again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import cast

from ...agents._agent_and_node_views import AgentView
from ...errors import StorageFailed
from ...messaging._durable._log_witness import LogWitness
from ...messaging._durable._restore_marks import restore_marks
from ...messaging._durable._rewinds import LogHistory
from ...storage.checkpoints._positions import StreamPosition
from ...transports._current_reads import lost_by_leader, read_current
from ...transports._domains import DomainTransport
from ...transports._interface import ConsumerSpec, Inspecting, Job, Transport
from ...transports._stream_specs import DetailedPosition, NoConsumer
from .._codec import EntityPartition

REDELIVERY_S = 120.0
"""How long a start waits for the unfinished events of a consumer."""
RETURN_S = 1.0
"""The redelivery delay of an unfinished event. It is short, so that a repeated import receives the event soon."""


async def read_consumer(transport: Transport, log: str, name: str) -> DetailedPosition | None:
    """Return the state of a consumer, or None if there is none."""
    try:
        found = await cast("Inspecting", transport).consumer_position(log, name)
    except NoConsumer:
        return None
    return found if isinstance(found, DetailedPosition) else DetailedPosition(*found)


async def unfinished_events(transport: Transport, spec: ConsumerSpec, consumer: DetailedPosition) -> set[int] | None:
    """Return the unfinished events of a consumer, or None if there are finished events between them."""
    unfinished: set[int] = set()
    for pattern in spec.filters if consumer.unsettled else ():
        after = consumer.settled_up_to
        while len(unfinished) <= consumer.unsettled:
            event = await transport.after(spec.stream, pattern, after)
            if event is None or event.sequence > consumer.reached:
                break
            unfinished.add(after := event.sequence)
    return None if len(unfinished) > consumer.unsettled else unfinished


async def redelivered_events(host: AgentView, spec: ConsumerSpec, consumer: DetailedPosition) -> set[int]:
    """Return the unfinished events of a consumer. None of them is acknowledged, so this can be repeated."""
    found: set[int] = set()
    complete = asyncio.Event()

    def receive(job: Job) -> None:
        job.retry(RETURN_S if job.sequence <= consumer.reached else REDELIVERY_S / 4)
        if job.sequence <= consumer.reached:
            found.add(job.sequence)
        if len(found) >= consumer.unsettled:
            complete.set()

    host.log.info("waiting for the broker to deliver the unfinished events of a consumer", consumer=spec.name)
    consumption = await host.port.bus.transport.consume(spec, receive)
    try:
        async with asyncio.timeout(REDELIVERY_S):
            await complete.wait()
    except TimeoutError:
        raise StorageFailed(
            f"{host.name!r} cannot continue from the consumer {spec.name!r} yet, because "
            f"{consumer.unsettled - len(found)} of its events wait for a later retry. Start the agent again later."
        ) from None
    finally:
        consumption.stop()
    return found


async def first_position(
    transport: Transport, log: str, positions: Sequence[StreamPosition], *, reports_gaps: bool
) -> EntityPartition:
    """Return a record whose position precedes every event that is still unhandled at any of the positions.

    Args:
        reports_gaps: Whether the positions follow the end of the log, so that a gap may mean that events were lost.
    """
    history = LogHistory(transport, log)
    state, _ = await read_current(transport, log)
    start = state.last
    for position in positions:
        settled = position.settled
        if position.time_s and await history.has_lost(LogWitness(position.after, position.time_s)):
            settled = 0  # The times of the positions tell the remaining events from the new ones.
        elif position.open or (reports_gaps and 0 < max(settled + 1, position.next_event) - 1 < state.first - 1):
            start = min(start, settled)
        for pattern in position.filters:
            if event := await transport.after(log, pattern, settled):
                start = min(start, event.sequence - 1)
        if hidden := await lost_by_leader(transport, log, position.filters, settled):
            start = min(start, hidden.sequence - 1)
    layout = await transport.stream_layout(log) if isinstance(transport, DomainTransport) else None
    restores = [backup_s for _, backup_s in restore_marks(layout.metadata)] if layout else []
    return EntityPartition(is_only=True, position=start, restores=restores)
