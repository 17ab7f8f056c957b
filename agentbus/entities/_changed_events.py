"""Refuses a release of an entity that would misread waiting events or stored replies, and records their fields.

The comparison is in `runtime._durable._field_history`, which ordinary durable handlers use too.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

from google.protobuf.message import Message

from ..agents._agent_and_node_views import AgentView
from ..messaging._encoding._serialization import full_name
from ..runtime._durable._field_history import can_change, with_declaration
from ..runtime._durable._waiting_events import events_after, misread_payload, payload_of, while_waiting
from ..storage._declarations import Refusal
from ._codec import EntityPartition, EntityTypes, decode_receipts
from ._large_replies import LargeReplies
from ._model import checked_key, partition_of, record_key
from ._store import EntityStore
from ._type_entries import is_event, patterns_of, type_of

Positions = Callable[[], Awaitable[Mapping[str, EntityPartition]]]
"""Reads the records of the partitions, by their `record_key`."""


def record_fields(host: AgentView, record: EntityTypes, kinds: Sequence[type[Message]]) -> None:
    """Add the fields of these events and reminders, and of the agent's replies, to their histories."""
    now_s = host.port.bus.clock_us() / 1e6
    events = {full_name(each): each for each in kinds}
    for histories, classes in (record.events, events), (record.replies, _replies(host)):
        for name, kind in classes.items():
            history = with_declaration(histories.get(name), kind.DESCRIPTOR, now_s)
            histories[name].CopyFrom(history)


def _replies(host: AgentView) -> dict[str, type[Message]]:
    """Return the classes of the application's replies, by the names of their requests' types."""
    return {full_name(each.type): each.reply for each in host.behaviors.rpc if can_change(each.reply.DESCRIPTOR)}


async def misread_events(
    host: AgentView, store: EntityStore, record: EntityTypes, positions: Positions, kind: type[Message]
) -> Refusal | None:
    """Return a refusal if the class would misread a waiting event."""
    name, bus = full_name(kind), host.port.bus
    entries = [each for each in record.types if is_event(each) and type_of(each) == name]
    patterns = sorted({pattern for entry in entries for pattern in patterns_of(entry, bus.subjects)})

    async def payloads() -> AsyncIterator[tuple[bytes | None, float]]:
        partitions = await positions()
        starts = [key.first - 1 for each in partitions.values() for key in each.open if key.first]
        read = min((each.position for each in partitions.values()), default=0)
        async for event in events_after(store.transport, store.streams.log, patterns, min([read, *starts])):
            payload = payload_of(bus, event, name)
            if _may_wait(event.sequence, _keys_of(host, kind, payload), partitions):
                yield payload, event.time_s

    if not patterns or not can_change(kind.DESCRIPTOR):
        return None
    refusal = await misread_payload(record.events.get(name), kind.DESCRIPTOR, payloads())
    return while_waiting(f"events of {name} are waiting", refusal)


def _keys_of(host: AgentView, kind: type[Message], payload: bytes | None) -> list[str]:
    """Return the keys of an event, or nothing if this release cannot find them."""
    functions = [each.key for each in host.behaviors.on if each.type is kind and each.key]
    with suppress(Exception):  # The functions are the application's, and may need the changed field.
        return [] if payload is None else [checked_key(each(kind.FromString(payload))) for each in functions]
    return []


def _may_wait(sequence: int, keys: list[str], partitions: Mapping[str, EntityPartition]) -> bool:
    """Return whether one of these keys has not finished an event. Without keys, the event may have any key."""
    own = [partitions.get(record_key(partition_of(key)), EntityPartition()) for key in keys]
    return not partitions or any(
        sequence > each.position
        or any(key.first <= sequence <= key.last and (not keys or key.key in keys) for key in each.open)
        for each in own or partitions.values()
    )


async def misread_replies(host: AgentView, store: EntityStore, record: EntityTypes) -> Refusal | None:
    """Return a refusal if a repeated request would get a reply that this release misreads."""
    for name, kind in _replies(host).items():
        history = record.replies.get(name)
        if history is not None and (refusal := await misread_payload(history, kind.DESCRIPTOR, _stored_replies(store))):
            return Refusal(
                f"replies of {full_name(kind)} are stored for repeated requests, and {refusal.cause}",
                f"{refusal.remedy} A reply to a request with an id is stored for `keep_receipts_s`.",
            )
    return None


async def _stored_replies(store: EntityStore) -> AsyncIterator[tuple[bytes | None, float]]:
    """Yield the replies of all methods, because a receipt does not name its method."""
    large = LargeReplies(store, 0.0)
    async for page in events_after(store.transport, store.bucket.name, [store.bucket.pattern("receipts.*.page.*")], 0):
        partition = int(page.subject.split(".")[-3])
        for receipt in decode_receipts(page.body):
            if receipt.reply and not receipt.failed and (whole := await large.attach(partition, receipt)):
                yield whole.reply, page.time_s
