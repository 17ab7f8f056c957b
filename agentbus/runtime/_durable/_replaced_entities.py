"""Refuses a durable handler that would repeat the events of an entity or a checkpointed agent with the same name.

Those agents store their positions with their states, so they neither create a consumer nor move an existing one.
The handler's record names the entity's position, so that the entity is refused too if it returns later.
"""

from __future__ import annotations

from collections.abc import Sequence

from ... import _upward as upward
from ..._support._subjects import common_patterns, expand_topic
from ...agents._agent_and_node_views import AgentView
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._encoding._serialization import full_name
from ...transports._stream_specs import DetailedPosition
from ._codec import AgentHandlers
from ._event_fields import DurableHandler, HandlerRecords, read_record
from ._replaced_handlers import NEW, OLDEST
from ._waiting_events import has_events, position_of

_ENTITY = "an entity or a checkpointed agent with that name"


async def refusal_after_entity(
    host: AgentView,
    streams: DurableStreams,
    handler: DurableHandler,
    record: AgentHandlers | None,
    start: DetailedPosition | int,
) -> upward.Refusal | None:
    """Return why a handler must not continue with its consumer, or create one after a sequence number."""
    bus = host.port.bus
    kind = full_name(handler.kind)
    if any(each.key and full_name(each.type) == kind for each in host.behaviors.on):
        return None
    filters = streams.subjects.durables(kind, expand_topic(handler.spec.topic, node=host.node, agent=host.name))
    positions = bus.shared(HandlerRecords).entity_positions
    for entity in await upward.entity_progress(bus, streams.log, host.name):
        if not (shared := common_patterns(filters, entity.filters)):
            continue
        positions[handler.consumer] = max(entity.reached, positions.get(handler.consumer, 0))
        after = start if isinstance(start, int) else start.reached
        if after > entity.reached or _has_chosen(handler, record, start, entity.reached):
            continue
        if await has_events(bus.transport, streams.log, shared, after, entity.reached):
            cause = f"{_ENTITY} has handled events of {kind}, and the method {handler.spec.name} would repeat them"
        elif entity.is_held and handler.spec.start_from != NEW:
            cause = f"{_ENTITY} is running or has crashed, so both agents could handle the same events of {kind}"
        else:
            continue
        command = bus.subjects.command(f"durable rm {handler.durable}")
        removal = "" if isinstance(start, int) else f"run `{command}`, "
        return upward.Refusal(
            cause,
            "Keep that kind of agent. To replace it without its state, pause the publishers, let it finish its events, "
            f'stop it, {removal}and write `start_from="{NEW}"` in @on. To handle its events again, write '
            f'`start_from="{OLDEST}"` instead.',
        )
    return None


def _has_chosen(
    handler: DurableHandler, record: AgentHandlers | None, start: DetailedPosition | int, reached: int
) -> bool:
    """Return whether `start_from` applies to an entity that has reached a position, rather than being a leftover."""
    if isinstance(start, int):
        return handler.spec.start_from in (OLDEST, NEW)
    accepted = -1 if record is None else record.entity_positions.get(handler.consumer, -1)
    # A running copy has passed this check, but may not have stored its record yet.
    return handler.spec.start_from == OLDEST and (accepted >= reached or start.pulls > 0)


async def refusal_after_agent(
    host: AgentView, streams: DurableStreams, patterns: Sequence[str], reached: int
) -> upward.Refusal | None:
    """Return why an entity must not resume the events that match `patterns` after a sequence number."""
    bus = host.port.bus
    record = await read_record(bus, streams, f"handlers.{host.name}", AgentHandlers)
    for consumer in sorted(record.entity_positions if record else ()):
        position = await position_of(bus.transport, streams.log, consumer)
        if position is None or not (shared := common_patterns(patterns, position.filters)):
            continue
        durable = consumer.rpartition("--")[0]
        if position.pulls:
            return upward.Refusal(f"an agent still reads its events as {durable!r}", "Stop all its copies first.")
        if await has_events(bus.transport, streams.log, shared, reached, position.reached):
            return upward.Refusal(
                f"an agent with the durable name {durable!r} has handled events that this release would repeat",
                "Keep that agent. To add those events to the stored state by handling them again, run "
                f"`{bus.subjects.command(f'durable rm {durable}')}`.",
            )
    return None
