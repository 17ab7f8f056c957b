"""The realm's streams for durable events.

There are four: the event log (``{realm}.log.>``), the dead letters (``{realm}.dead.>``), the records of seen events,
attempts and calls (``{realm}.seen.>``), and the payloads of events above the broker's limit (``{realm}.content.>``).
Each stream is named after the realm, and is created when it is first needed. In a realm with sites, the log and the
content stream copy from outboxes, which `_site_streams` describes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ..._support._storage_defaults import FOREVER, default
from ..._support._subjects import Subjects
from ...errors import StorageFailed
from ...observability._loggers import get_logger
from ...transports._extensions import extensions_of
from ...transports._interface import Transport
from ...transports._stream_specs import StreamLimits, StreamSpec, WriteRefused
from .._sites._site_placement import Placement, locate, outbox_name
from .._sites._site_streams import content_outbox_name, content_pair, ensure_pair, keep_returned_letters_local, log_pair

DEAD_REASON = "Agentbus-Dead-Reason"
DEAD_BEHAVIOR = "Agentbus-Dead-Behavior"
DEAD_ATTEMPTS = "Agentbus-Dead-Attempts"
DEAD_SEQUENCE = "Agentbus-Dead-Sequence"
DEAD_STORED = "Agentbus-Dead-Stored"
"""The Unix time at which the log stored the event. Letters that an earlier agentbus has stored lack it."""
DEAD_CONSUMER = "Agentbus-Dead-Consumer"
"""The consumer that gave up on the event. Letters that agentbus 0.1.0 has stored may lack this header."""
DEAD_RAISED_AT = "Agentbus-Dead-Raised-At"
"""The file, line and function that raised the error, percent-encoded. Stored letters may lack this header."""
DEAD_TRACEBACK = "Agentbus-Dead-Traceback"
"""The end of the error's traceback, percent-encoded. Stored letters may lack this header."""
DEAD_ID = "Agentbus-Dead-Id"
"""The ``Nats-Msg-Id`` of a plain client's event. Under its original name, it would become the letter's id."""
DEAD_REST = "Agentbus-Dead-Rest"
"""The sequence number of the message that holds the second half of a split event."""
DEAD_BODY = "Agentbus-Dead-Body"
"""Marks a letter that agentbus 0.1.0 has stored without its event, which was too large to copy from the log."""
DEAD_CONTENT = "Agentbus-Dead-Content"
"""The original location of a large payload, and the number of its last piece. In a piece, the number is that of the
previous piece."""
CONTENT_SHARE = 4
"""The size of the content stream, as a multiple of the log's size."""
CONTENT_MARGIN_S = 3600.0
"""The longest time in seconds between storing a payload and storing its event."""
SEEN_BYTES = 64 << 20
"""The initial size of the stream of seen events (see `_record_growth`). A page takes a few hundred bytes, and each
combination of key, consumer and node up to 512 KiB. While the stream is full, no signed event is handled."""


def log_spec(realm: str, limits: StreamLimits) -> StreamSpec:
    """Describe the stream of published events. Only `_trimming` removes them."""
    return StreamSpec(
        name=f"agentbus_{realm}_log",
        subjects=(f"{realm}.log.>",),
        limits=limits,
        batches=True,
        bursts=True,
        refuse_when_full=True,
        trimmed=True,
        shrink=limits.shrink,
    )


def marker_prefix(realm: str, place: Placement | None) -> str:
    """Return the start of the subjects of entities' markers. No two places capture the same markers."""
    return f"{realm}.marker.{'-' if place is None else place.domain}"


def with_markers(spec: StreamSpec, realm: str, place: Placement | None) -> StreamSpec:
    """Let a log, or the outbox of a place, store the events of an entity in one atomic batch with a marker."""
    return replace(spec, subjects=(*spec.subjects, f"{marker_prefix(realm, place)}.>"))


def dead_spec(realm: str, limits: StreamLimits) -> StreamSpec:
    """Describe the stream of dead letters. It has no age limit, and its revision removes the limit of format 1.

    When it is full, it refuses new letters. Their events stay in the log, whereas an old letter may be the only copy.
    """
    return StreamSpec(
        name=f"agentbus_{realm}_dead",
        subjects=(f"{realm}.dead.>",),
        limits=replace(limits, max_age_s=FOREVER),
        refuse_when_full=True,
        shrink=limits.shrink,
        revision=1,
        revised={"max_age_s": 0.0},
    )


def seen_spec(realm: str, replicas: int) -> StreamSpec:
    """Describe the stream that records seen events, attempts and calls. Each node writes under its own name.

    It has no age limit, because the records of waiting events must stay. `_seen_horizon` removes the others.
    """
    return StreamSpec(
        name=f"agentbus_{realm}_seen",
        subjects=(f"{realm}.seen.>",),
        limits=StreamLimits(max_bytes=default(SEEN_BYTES), max_age_s=FOREVER, replicas=replicas),
        per_subject=1,
        batches=True,
        message_ttl=True,
        refuse_when_full=True,
        shrink=False,
    )


def content_spec(realm: str, limits: StreamLimits) -> StreamSpec:
    """Describe the stream of the payloads of large events, given the limits of the log."""
    size = limits.max_bytes
    room = size if size < 0 else CONTENT_SHARE * size
    return StreamSpec(
        name=f"agentbus_{realm}_content",
        subjects=(f"{realm}.content.>",),
        limits=StreamLimits(
            max_bytes=default(room) if size == StreamLimits().max_bytes else room,
            max_age_s=0.0,
            replicas=limits.replicas,
        ),
        per_subject=1,
        refuse_when_full=True,
        trimmed=True,
        shrink=False,
    )


async def ensure_content_streams(
    transport: Transport, realm: str, limits: StreamLimits, place: Placement | None
) -> None:
    """Create or update the content streams of a site or hub from the log's `limits`."""

    async def ensure(spec: StreamSpec) -> None:
        if place is None:
            await transport.ensure_stream(spec)
        else:
            await ensure_pair(transport, *content_pair(realm, place, spec))

    wanted = content_spec(realm, limits)
    size, usual = wanted.limits.max_bytes, CONTENT_SHARE * StreamLimits().max_bytes
    modest = replace(wanted, limits=replace(wanted.limits, max_bytes=default(min(size, usual))))
    try:
        await ensure(wanted)
    except WriteRefused as error:
        if size <= usual:
            raise
        await ensure(modest)
        command = Subjects(realm).command("cluster --max-bytes content=SIZE")
        get_logger("agentbus", realm=realm).warning(
            "the stream for large events cannot get four times the size of the log",
            reason=str(error),
            remedy=f"add storage, or choose its size with `{command}`",
        )


class DurableStreams:
    """Creates a realm's streams on demand, and remembers which of them exist.

    Args:
        transport: The connection to the broker.
        subjects: The realm's subjects.
        limits: The limits of the log and of the dead letters.

    Attributes:
        log, dead, seen, content: The names of the streams.
        place: The hub or site of this node, once the log exists. It is None in a realm without sites.
        when_ready: Called when this node has created or found the log and the dead-letter stream.
    """

    def __init__(self, transport: Transport, subjects: Subjects, limits: StreamLimits) -> None:
        self._transport = transport
        self.subjects = subjects
        self._specs = (log_spec(subjects.realm, limits), dead_spec(subjects.realm, limits))
        self._seen = seen_spec(subjects.realm, limits.replicas)
        self._realm, self.limits = subjects.realm, limits
        self._lock = asyncio.Lock()
        self._ready = False
        self._seen_ready = self._content_ready = False
        self.place: Placement | None = None
        self.content = content_spec(subjects.realm, limits).name
        self.log, self.dead = (spec.name for spec in self._specs)
        self.seen = self._seen.name
        self.when_ready: Callable[[], None] | None = None

    @property
    def ready(self) -> bool:
        """Whether the log and the dead-letter stream are known to exist."""
        return self._ready

    @property
    def replicas(self) -> int:
        """The number of replicas that this node asks for."""
        return self.limits.replicas

    async def ensure(self) -> None:
        """Create the log and the dead-letter stream if necessary. Raises `StorageFailed`, `NotConnected`."""
        if self._ready:
            return
        async with self._lock:
            if not self._ready:
                await self._create(await locate(self._transport, self._realm))

    async def refresh(self) -> None:
        """Adapt to a hub that has got sites, or other sites, since this node started. Raises as `ensure` does."""
        place = await locate(self._transport, self._realm, refresh=True)
        if place != self.place:
            async with self._lock:
                await self._create(place)

    async def _create(self, place: Placement | None) -> None:
        log, dead = self._specs
        if place is None:
            await self._transport.ensure_stream(log)
        else:
            keep_returned_letters_local(self._transport, self._realm)
            if await ensure_pair(self._transport, *log_pair(self._realm, place, log)) and not place.at_hub:
                get_logger("agentbus", realm=self._realm).error(
                    "this site's log has events that were stored without an outbox, and the hub will not receive them",
                    site=place.domain,
                    remedy="publish those events again",
                )
            with suppress(StorageFailed):  # without room, only large events fail
                await self._create_content(place)
        if extensions_of(self._transport).makes_streams:  # otherwise the node may not even ask for its state
            await self._transport.ensure_stream(dead)
        self.place, self._ready = place, True
        if self.when_ready is not None:
            self.when_ready()

    def stored_at(self, subject: str) -> tuple[str, str]:
        """Return the stream and the subject under which this place has stored a part of a returned dead letter."""
        if self.place is None:
            return self.log, subject
        return outbox_name(self._realm), f"{self._realm}.local.{subject.removeprefix(f'{self._realm}.log.')}"

    @property
    def written(self) -> str:
        """The stream that captures the events that this node publishes."""
        return self.log if self.place is None else outbox_name(self._realm)

    @property
    def content_written(self) -> str:
        """The stream that captures the payloads that this node stores."""
        return self.content if self.place is None else content_outbox_name(self._realm)

    async def ensure_markers(self) -> tuple[str, str]:
        """Apply `with_markers`, and return the stream's name and `marker_prefix`. Raises as `ensure` does."""
        await self.ensure()
        spec = self._specs[0] if self.place is None else log_pair(self._realm, self.place, self._specs[0])[0]
        await self._transport.ensure_stream(with_markers(spec, self._realm, self.place))
        return spec.name, marker_prefix(self._realm, self.place)

    async def ensure_seen(self) -> None:
        """Like `ensure`, for the stream of seen events."""
        if self._seen_ready:
            return
        async with self._lock:
            if not self._seen_ready:
                await self._transport.ensure_stream(self._seen)
                self._seen_ready = True

    async def ensure_content(self) -> None:
        """Like `ensure`, for the content stream."""
        if self._content_ready:
            return
        await self.ensure()
        async with self._lock:
            if not self._content_ready:
                await self._create_content(self.place)

    async def _create_content(self, place: Placement | None) -> None:
        await ensure_content_streams(self._transport, self._realm, self.limits, place)
        self._content_ready = True
