"""Detects a release that would leave events waiting forever, because it has renamed their class or package.

Each type of a durable name has its own consumer. A rename therefore looks like one dropped and one added type under the
same name. Dropping a type alone is deliberate, and so is moving it to another agent with that durable name.
"""

from __future__ import annotations

from ... import _upward as upward
from ..._support._subjects import type_name
from ...agents._agent_and_node_views import AgentView
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._encoding._serialization import full_name
from ._codec import AgentHandlers
from ._event_fields import DurableHandler, HandlerRecords, durable_handlers, read_record, recorded_agents
from ._replaced_handlers import NEW, OLDEST
from ._waiting_events import position_of


async def refusal_of_new_type(
    host: AgentView, streams: DurableStreams, handler: DurableHandler, record: AgentHandlers | None
) -> upward.Refusal | None:
    """Return a refusal if the handler's type replaces a type of the previous release whose events are waiting."""
    if record is None or handler.consumer in record.consumers or handler.spec.start_from in (OLDEST, NEW):
        return None
    bus = host.port.bus
    kept = {each.consumer for each in durable_handlers(host)} | bus.shared(HandlerRecords).first_consumers
    for consumer in record.consumers:
        durable, _, token = consumer.rpartition("--")
        is_replaced = durable in (handler.durable, handler.spec.start_from)
        if not is_replaced or consumer in kept or type_name(token) == full_name(handler.kind):
            continue
        position = await position_of(bus.transport, streams.log, consumer)
        is_waiting = position is not None and (position.waiting or position.unsettled)
        if is_waiting and not await _has_other_reader(host, streams, consumer):
            return upward.Refusal(
                f"events of {type_name(token)} are waiting for the durable name {durable!r}, whose handlers now read "
                f"{full_name(handler.kind)} instead",
                "If you have renamed the class or its package, keep the old class and its handler until those events "
                "have been handled, or let the previous release finish them first. To leave them unhandled, write "
                f'`start_from="{OLDEST}"` in the @on of the method {handler.spec.name}.',
            )
    return None


async def _has_other_reader(host: AgentView, streams: DurableStreams, consumer: str) -> bool:
    """Return whether the latest release of another agent reads from a consumer."""
    bus = host.port.bus
    for agent in await recorded_agents(bus, streams):
        record = None if agent == host.name else await read_record(bus, streams, f"handlers.{agent}", AgentHandlers)
        if record is not None and consumer in record.consumers:
            return True
    return False
