"""Refuses a durable handler that would repeat the events of an entity or a checkpointed agent with the same name.

Those agents store their positions with their states, so they neither create a consumer nor move an existing one.
"""

from __future__ import annotations

from ... import _upward as upward
from ..._support._subjects import common_patterns, expand_topic
from ...agents._agent_and_node_views import AgentView
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._encoding._serialization import full_name
from ._event_fields import DurableHandler
from ._replaced_handlers import NEW, OLDEST

_ENTITY = "an entity or a checkpointed agent with that name"


async def refusal_after_entity(
    host: AgentView, streams: DurableStreams, handler: DurableHandler, after: int, *, is_new: bool
) -> upward.Refusal | None:
    """Return why a handler must not continue after a sequence number. `is_new` means that it has no consumer yet."""
    kind = full_name(handler.kind)
    choice = handler.spec.start_from
    has_keyed_method = any(each.key and full_name(each.type) == kind for each in host.behaviors.on)
    if choice == OLDEST or (is_new and choice == NEW) or has_keyed_method:
        return None
    cause = await _repetition(host, streams, handler, after)
    if not cause:
        return None
    command = host.port.bus.subjects.command(f"durable rm {handler.durable}")
    removal = "" if is_new else f"run `{command}`, "
    return upward.Refusal(
        cause,
        "Keep that kind of agent. To replace it without its state, pause the publishers, let it finish its events, "
        f'stop it, {removal}and write `start_from="{NEW}"` in @on. To handle its events again, write '
        f'`start_from="{OLDEST}"`.',
    )


async def _repetition(host: AgentView, streams: DurableStreams, handler: DurableHandler, after: int) -> str:
    """Return the cause of a refusal, or an empty string."""
    bus = host.port.bus
    kind = full_name(handler.kind)
    filters = streams.subjects.durables(kind, expand_topic(handler.spec.topic, node=host.node, agent=host.name))
    for entity in await upward.entity_progress(bus, streams.log, host.name):
        if after > entity.reached:  # The handler has replaced the entity earlier.
            continue
        shared = common_patterns(filters, entity.filters)
        for pattern in shared:
            event = await bus.transport.after(streams.log, pattern, after)
            if event is not None and event.sequence <= entity.reached:
                return f"{_ENTITY} has handled events of {kind}, and the method {handler.spec.name} would repeat them"
        if shared and entity.is_held and handler.spec.start_from != NEW:
            return f"{_ENTITY} is running or has crashed, so both agents could handle the same events of {kind}"
    return ""
