"""Describes and creates the streams of a hub or a site. nats-server does all the copying, by stream sources.

An outbox captures what is published at its place. The log has no subjects. It copies from its own outbox, and from the
outboxes of the neighboring places. The payloads of large events have the same pair of streams.

Requests of durable turns and returned dead letters must stay at their place, but the filter of a source cannot exclude
a subject. The outbox therefore stores them under ``{realm}.local.>``. Only the log of the same place copies those
subjects, and renames them to ``{realm}.log.>`` again.

The outbox is named ``agentbus_{realm}_out``, and ``Node(durable=StreamLimits(...))`` sets its limits and the log's
limits alike. `publish` returns the sequence number in the outbox, and ``ctx.delivery.sequence`` is the number in the
log. A large event that arrives before its payload waits without using a delivery attempt, and later events may overtake
it. Each place records its own monitoring history, and the hub's history includes the histories of the sites.

A server that becomes a hub keeps its log and the positions of its handlers, and sites receive only later events. A site
that is added later receives all events that are still in the hub's outbox. If a log is lost, a node creates it again,
and the events that are still in the outboxes are handled again.

A durable turn therefore runs at the place that received its request, and a retried dead letter is delivered only at the
place where it failed. Each place tracks separately which events have been handled. nats-server pauses between its
attempts to copy, which is why copying may start two minutes after the uplink has come up.
"""

from __future__ import annotations

import time
from dataclasses import fields, replace

from ..._support._storage_defaults import default, is_default
from ..._support._subjects import type_token
from ...errors import ContentNotFound
from ...transports._domains import DomainTransport
from ...transports._extensions import extensions_of
from ...transports._interface import Transport
from ...transports._stream_size import CHOSEN_KEY, GROWN_KEY
from ...transports._stream_specs import StreamLimits, StreamSource, StreamSpec
from ._site_placement import HUB_KEY, SITES_KEY, Placement, outbox_name

_TURN = type_token("agentbus.wire.v1.TurnAsked")
_RETURNED = type_token("agentbus.wire.v1.ReturnedEvent")


class ContentPending(ContentNotFound):
    """The payload of a large event has not been copied to this place yet."""


def content_outbox_name(realm: str) -> str:
    """Return the name of the stream that stores the payloads of the large events that are published at a place."""
    return f"agentbus_{realm}_content_out"


def keep_returned_letters_local(transport: Transport, realm: str) -> None:
    """Store returned dead letters under ``{realm}.local.>``. An outbox can rename only one pattern by itself."""
    assert isinstance(transport, DomainTransport)
    transport.reroute(f"{realm}.log.{_RETURNED}", f"{realm}.local.{_RETURNED}")


def log_pair(realm: str, place: Placement, log: StreamSpec) -> tuple[StreamSpec, StreamSpec]:
    """Describe the outbox and the log of a place. `log` describes the log of a realm without sites."""
    outbox = replace(
        log,
        name=outbox_name(realm),
        subjects=(f"{realm}.log.>", f"{realm}.local.>"),
        rename=(f"{realm}.log.{_TURN}.>", f"{realm}.local.{_TURN}.>"),
        metadata={HUB_KEY: place.hub} | ({SITES_KEY: ",".join(place.sites)} if place.at_hub else {}),
        first_sequence=first_outbox_sequence(),
    )
    own = StreamSource(name=outbox.name, filter=f"{realm}.*.>", rename=f"{realm}.log.>")
    return outbox, _copy(log, own, place, f"{realm}.log.>")


def content_pair(realm: str, place: Placement, content: StreamSpec) -> tuple[StreamSpec, StreamSpec]:
    """Like `log_pair`, for the payloads of large events."""
    outbox = replace(content, name=content_outbox_name(realm), first_sequence=first_outbox_sequence())
    return outbox, _copy(content, StreamSource(name=outbox.name), place)


def placed_history(place: Placement | None, history: StreamSpec) -> StreamSpec:
    """Describe the history stream of a place. The hub's stream also copies the streams of the sites."""
    if place is None:
        return history
    if place.at_hub:
        return replace(history, sources=tuple(_remote(history.name, site, place) for site in place.sites))
    return replace(history, first_sequence=first_outbox_sequence())


async def ensure_pair(transport: Transport, outbox: StreamSpec, copy: StreamSpec) -> bool:
    """Create an outbox and the stream that copies it. Raises `StorageFailed`, `NotConnected`.

    A stream from before the realm had sites keeps its messages and consumers, and hands its subjects to the outbox.

    Returns:
        Whether such a stream had messages. No other place receives those.
    """
    assert isinstance(transport, DomainTransport)
    if not extensions_of(transport).makes_streams:
        extensions_of(transport).allow_groups(outbox)
        return False
    old = await transport.stream_layout(copy.name)
    if old is None or not old.subjects:
        await transport.ensure_stream(outbox)
        await transport.ensure_stream(copy)
        return False
    # Two streams cannot share a subject. The outbox comes first nevertheless, so that a lack of room changes nothing.
    sizes = {key: value for key, value in old.metadata.items() if key in (CHOSEN_KEY, GROWN_KEY)}
    outbox = replace(outbox, limits=_inherited(outbox.limits, old.state.limits), metadata={**outbox.metadata, **sizes})
    await transport.ensure_stream(replace(outbox, subjects=(), rename=None))
    await transport.ensure_stream(replace(copy, exact=True))
    await transport.ensure_stream(outbox)
    return old.state.messages > 0


def _copy(spec: StreamSpec, own: StreamSource, place: Placement, pattern: str = "") -> StreamSpec:
    sources = (own, *(_remote(own.name, domain, place, pattern) for domain in place.neighbors))
    # The outboxes remove duplicates. Here, equal message ids of two sites would lose an event.
    limits = replace(spec.limits, duplicate_window_s=0.0)
    return replace(spec, subjects=(), sources=sources, limits=limits, batches=False, bursts=False)


def _remote(stream: str, domain: str, place: Placement, pattern: str = "") -> StreamSource:
    return StreamSource(name=stream, domain=domain, deliver=f"$JS.COPY.{domain}.{place.domain}", filter=pattern)


def _inherited(limits: StreamLimits, old: StreamLimits) -> StreamLimits:
    """Replace the defaults among `limits` with the limits of an existing stream."""
    names = [field.name for field in fields(limits) if is_default(getattr(limits, field.name))]
    return replace(limits, **{name: default(getattr(old, name)) for name in names})


def first_outbox_sequence() -> int:
    """Return a number above those of earlier outboxes. After a lost disk, the copies continue from an old number."""
    return time.time_ns() // 1000
