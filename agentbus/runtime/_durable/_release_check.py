"""Refuses a release whose durable handlers would misread, repeat or skip the work of the previous release.

The check runs before the agent's start hooks, and writes nothing. It reads the waiting work only if a class conflicts
with the records of `_event_fields`. Entities have their own records, and use the same comparison.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from math import inf

from google.protobuf.message import DecodeError

from ... import _upward as upward
from ...agents._agent_and_node_views import AgentView
from ...errors import Unauthorized
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._encoding._serialization import full_name
from ...transports._format_version import migration_time_s
from ...transports._stream_specs import DetailedPosition
from ._codec import AgentHandlers, EventFields
from ._event_fields import (
    DurableHandler,
    HandlerRecords,
    consumer_name,
    durable_handlers,
    known_descriptor,
    read_record,
)
from ._field_history import FieldChanges, can_change
from ._replaced_entities import refusal_after_entity
from ._replaced_handlers import NEW, OLDEST, ReplacedHandlers
from ._replaced_types import refusal_of_new_type
from ._waiting_events import misread_payload, payload_of, position_of, unfinished_events, while_waiting


async def check_release(host: AgentView, streams: DurableStreams) -> None:
    """Raise `ReleaseRefused` unless the agent can continue with what is stored. Raises the errors of the storage."""
    if not (handlers := durable_handlers(host)):
        return
    bus = host.port.bus
    await streams.ensure()
    with suppress(Unauthorized):  # The consumer reports a missing permission, with its remedy.
        record = await read_record(bus, streams, f"handlers.{host.name}", AgentHandlers)
        checks = [_HandlerCheck(host, streams, each, record).refusal() for each in handlers]
        for outcome in await asyncio.gather(*checks, return_exceptions=True):
            if outcome is not None:
                raise outcome if isinstance(outcome, BaseException) else outcome.error(host.name, bus.transport.url)


class _HandlerCheck:
    def __init__(
        self, host: AgentView, streams: DurableStreams, handler: DurableHandler, record: AgentHandlers | None
    ) -> None:
        self._host = host
        self._bus = host.port.bus
        self._streams = streams
        self._handler = handler
        self._record = record

    async def refusal(self) -> upward.Refusal | None:
        handler = self._handler
        position = await position_of(self._bus.transport, self._streams.log, handler.consumer)
        if handler.method is None:
            refusal = await refusal_of_new_type(self._host, self._streams, handler, self._record)
            if refusal is None and position is None:
                refusal = await self._refusal_of_leftover()
            return refusal or await self._refusal_of_events(position)
        if position is None:
            return None
        return (
            await self._misread_events(handler.consumer, position)
            or await self._misread_results(position)
            or await self._misread_replies()
        )

    async def _refusal_of_leftover(self) -> upward.Refusal | None:
        """Check a new consumer without its `start_from` if a handler that this release drops had the same option."""
        choice = self._handler.spec.start_from
        if self._record is None or choice not in (OLDEST, NEW):
            return None
        kept = {each.consumer for each in durable_handlers(self._host)}
        dropped = [name for name, option in self._record.choices.items() if option == choice and name not in kept]
        record = AgentHandlers(consumers=sorted(dropped))
        handler = self._handler._replace(spec=replace(self._handler.spec, start_from=None))
        found = await refusal_of_new_type(self._host, self._streams, handler, record)
        found = found or await ReplacedHandlers(self._host, self._streams, handler, record).start_of_new()
        if isinstance(found, int):
            return None
        return upward.Refusal(
            f'{found.cause}, and its `start_from="{choice}"` may be left over from the previous release',
            "Remove the option, or set it to the replaced durable name. If the option is meant for this change too, "
            "first deploy the previous release without it.",
        )

    async def _refusal_of_events(self, position: DetailedPosition | None) -> upward.Refusal | None:
        handler = self._handler
        replaced = ReplacedHandlers(self._host, self._streams, handler, self._record)
        if position is not None:
            refusal = await replaced.refusal_of_existing(position)
            return (
                refusal
                or await refusal_after_entity(self._host, self._streams, handler, self._record, position)
                or await self._misread_events(handler.consumer, position)
            )
        start = await replaced.start_of_new()
        if not isinstance(start, int):
            return start
        if refusal := await refusal_after_entity(self._host, self._streams, handler, self._record, start):
            return refusal
        self._bus.shared(HandlerRecords).start_after[handler.consumer] = start
        if handler.spec.start_from in (None, OLDEST, NEW):
            return None
        inherited = consumer_name(handler.spec.start_from, full_name(handler.kind))
        position = await position_of(self._bus.transport, self._streams.log, inherited)
        return None if position is None else await self._misread_events(inherited, position)

    async def _misread_events(self, consumer: str, position: DetailedPosition) -> upward.Refusal | None:
        handler = self._handler
        descriptor = handler.kind.DESCRIPTOR
        if not can_change(descriptor) or not (position.unsettled or position.waiting):
            return None
        history = await read_record(self._bus, self._streams, f"fields.{consumer}", EventFields)
        # Only an earlier version of agentbus can have run a release without recording its fields.
        until_s = (
            migration_time_s(self._bus.transport) if history is None else FieldChanges(history, descriptor).until_s
        )
        if not until_s:
            return None
        if handler.method is None:
            subject = f"events of {descriptor.full_name} are waiting"
            payloads = self._payloads(consumer, position, until_s)
        else:
            subject = f"unfinished turns of {handler.method.name} have requests of {descriptor.full_name}"
            payloads = self._requests(position, until_s)
        return while_waiting(subject, await misread_payload(history, descriptor, payloads))

    async def _payloads(
        self, consumer: str, position: DetailedPosition, until_s: float
    ) -> AsyncIterator[tuple[bytes | None, float]]:
        async for event in unfinished_events(self._bus, self._streams, consumer, position, until_s):
            yield payload_of(self._bus, event, full_name(self._handler.spec.type)), event.time_s

    # -- durable turns ---------------------------------------------------------------------------------------------

    async def _turns(self, position: DetailedPosition, until_s: float) -> AsyncIterator[upward.StoredTurn]:
        async for event in unfinished_events(self._bus, self._streams, self._handler.consumer, position, until_s):
            if (payload := payload_of(self._bus, event, full_name(self._handler.spec.type))) != b"":
                with suppress(DecodeError):
                    yield upward.StoredTurn(self._bus, self._host.name, payload, event)

    async def _requests(self, position: DetailedPosition, until_s: float) -> AsyncIterator[tuple[bytes | None, float]]:
        async for turn in self._turns(position, until_s):
            if not await turn.has_ended():
                yield turn.request, turn.stored_s

    async def _misread_results(self, position: DetailedPosition) -> upward.Refusal | None:
        if self._record is None:  # An earlier version of agentbus has not recorded the types of results.
            until_s = migration_time_s(self._bus.transport)
        else:
            known = ((history, known_descriptor(name)) for name, history in self._record.results.items())
            until_s = inf if any(FieldChanges(history, each) for history, each in known if each is not None) else 0.0
        if until_s:
            async for turn in self._turns(position, until_s):
                if refusal := await turn.misread_result():
                    return while_waiting("an unfinished turn has stored the result of a step", refusal)
        return None

    async def _misread_replies(self) -> upward.Refusal | None:
        method = self._handler.method
        assert method is not None
        descriptor = method.reply.DESCRIPTOR
        if not can_change(descriptor):
            return None
        history = await read_record(self._bus, self._streams, f"reply.{self._handler.consumer}", EventFields)
        if history is None:
            return None
        replies = upward.stored_replies(self._bus, self._host.name, method.name)
        if refusal := await misread_payload(history, descriptor, replies):
            return upward.Refusal(
                f"turns of {method.name} have stored replies of {descriptor.full_name}, and {refusal.cause}",
                f"{refusal.remedy} The reply to a request with an id is stored for a day after its turn.",
            )
        return None
