"""The realm's streams of durable events: the log of published events, the dead letters, the record of attempts, and the
content of events that are larger than the broker takes.

They are made when they are first needed. Their names follow the realm's; their subjects are ``{realm}.log.>``,
``{realm}.dead.>``, ``{realm}.seen.>`` and ``{realm}.content.>``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

from .._subjects import Subjects
from ..transports._interface import Inspecting, Transport
from ..transports._stream_specs import FOREVER, StreamLimits, StreamSpec, default

DEAD_REASON = "Agentbus-Dead-Reason"
DEAD_BEHAVIOR = "Agentbus-Dead-Behavior"
DEAD_ATTEMPTS = "Agentbus-Dead-Attempts"
DEAD_SEQUENCE = "Agentbus-Dead-Sequence"
DEAD_CONSUMER = "Agentbus-Dead-Consumer"
DEAD_ID = "Agentbus-Dead-Id"
"""The ``Nats-Msg-Id`` of a foreign client's event. Under its own name it would be the letter's."""
"""The consumer that gave it up. Letters of the first release have none."""
DEAD_REST = "Agentbus-Dead-Rest"
"""The number of the message with the second half."""
DEAD_BODY = "Agentbus-Dead-Body"
"""In letters of the first release: the event was too large for a letter, and stands in the log, at its sequence."""
DEAD_CONTENT = "Agentbus-Dead-Content"
"""Where the event's content was, and the number of the last message with what is kept of it here. Those messages have
the number of the one before."""
CONTENT_SHARE = 4
"""How many times the log's size the content of events may have."""
CONTENT_MARGIN_S = 3600.0
"""Seconds for which content is kept longer than its event, which is stored after it."""
SEEN_BYTES = 64 << 20
"""Size of the stream of seen events, in bytes. A page takes some hundred bytes, and each key, consumer and node up to
half a mebibyte. If the stream is full, no signed event is handled."""
SEEN_S = 30 * 86400.0 + 3604.0
"""For how long: somewhat longer than a signed event is good."""


def log_spec(realm: str, limits: StreamLimits) -> StreamSpec:
    """The stream of published events."""
    return StreamSpec(
        name=f"agentbus_{realm}_log", subjects=(f"{realm}.log.>",), limits=limits, bursts=True, shrink=limits.shrink
    )


def dead_spec(realm: str, limits: StreamLimits) -> StreamSpec:
    """The stream of dead letters. No age limit drops them; streams of the first release had one."""
    return StreamSpec(
        name=f"agentbus_{realm}_dead",
        subjects=(f"{realm}.dead.>",),
        limits=replace(limits, max_age_s=FOREVER),
        shrink=limits.shrink,
        revision=1,
        revised={"max_age_s": 0.0},
    )


def seen_spec(realm: str, replicas: int, age_s: float = SEEN_S) -> StreamSpec:
    """The stream of seen events: which durable events nodes have seen. Each node writes under its own name."""
    return StreamSpec(
        name=f"agentbus_{realm}_seen",
        subjects=(f"{realm}.seen.>",),
        limits=StreamLimits(max_bytes=default(SEEN_BYTES), max_age_s=default(age_s), replicas=replicas),
        per_subject=1,
        refuse_when_full=True,
        shrink=False,
    )


def content_spec(realm: str, limits: StreamLimits, log_age_s: float | None = None) -> StreamSpec:
    """The stream of the content of large events. It refuses new content when it is full: dropping the oldest would take
    it from events that are still in the log.

    Args:
        limits: those of the log.
        log_age_s: how long the log keeps events, if it is known not to follow `limits`.
    """
    size, age_s = limits.max_bytes, limits.max_age_s if log_age_s is None else log_age_s
    room = size if size < 0 else CONTENT_SHARE * size
    return StreamSpec(
        name=f"agentbus_{realm}_content",
        subjects=(f"{realm}.content.>",),
        limits=StreamLimits(
            max_bytes=default(room) if size == StreamLimits().max_bytes else room,
            max_age_s=age_s + CONTENT_MARGIN_S if age_s else 0.0,
            replicas=limits.replicas,
        ),
        per_subject=1,
        refuse_when_full=True,
        shrink=False,
    )


class DurableStreams:
    """The durable side of one realm, as one node sees it.

    Args:
        transport: the wire.
        subjects: the realm's.
        limits: of the log and of the dead letters.

    Attributes:
        subjects: the realm's.
        log, dead, seen, content: the streams' names.
        when_ready: called once the log and the stream of dead letters are there.
    """

    def __init__(self, transport: Transport, subjects: Subjects, limits: StreamLimits) -> None:
        self._transport = transport
        self.subjects = subjects
        self._specs = (log_spec(subjects.realm, limits), dead_spec(subjects.realm, limits))
        self._seen = seen_spec(subjects.realm, limits.replicas)
        self._realm, self._limits = subjects.realm, limits
        self._lock = asyncio.Lock()
        self._ready = False
        self._seen_ready = self._content_ready = False
        self._dropped = (0, 0.0)  # the log's oldest event when content was last dropped, and the margin
        self.content = content_spec(subjects.realm, limits).name
        self.log, self.dead = (spec.name for spec in self._specs)
        self.seen = self._seen.name
        self.when_ready: Callable[[], None] | None = None

    @property
    def ready(self) -> bool:
        """Whether the streams are known to be there."""
        return self._ready

    async def ensure(self) -> None:
        """Makes the log and the stream of dead letters unless they are known to be there. Raises `StorageFailed`,
        `NotConnected`."""
        if self._ready:
            return
        async with self._lock:
            if not self._ready:
                for spec in self._specs:
                    await self._transport.ensure_stream(spec)
                self._ready = True
                if self.when_ready is not None:
                    self.when_ready()

    async def ensure_seen(self) -> None:
        """The same for the stream of seen events."""
        if self._seen_ready:
            return
        async with self._lock:
            if not self._seen_ready:
                await self._transport.ensure_stream(self._seen)
                self._seen_ready = True

    async def ensure_content(self) -> None:
        """The same for the stream of the content of large events."""
        if self._content_ready:
            return
        await self.ensure()
        async with self._lock:
            if not self._content_ready:
                log_age_s = None
                if isinstance(self._transport, Inspecting):
                    log_age_s = (await self._transport.stream_state(self.log)).limits.max_age_s
                await self._transport.ensure_stream(content_spec(self._realm, self._limits, log_age_s))
                self._content_ready = True

    async def drop_content(self, margin_s: float = CONTENT_MARGIN_S) -> int:
        """Removes the content of events that the log's limits have dropped; returns how many messages that were. Only
        for a node that may purge streams.

        Args:
            margin_s: how long before its event content may have been stored.

        Nothing in JetStream ties messages of two streams together, so time does: content is stored just before its
        event. That of returned dead letters is stored anew.
        """
        if not self._content_ready:
            return 0
        oldest = await self._transport.after(self.log, f"{self._realm}.log.>", 0)
        if oldest is None or self._dropped == (oldest.sequence, margin_s):  # each look at content costs a piece of it
            return 0
        pattern, before, number = f"{self._realm}.content.>", oldest.time_s - margin_s, 0
        while (message := await self._transport.after(self.content, pattern, number)) and message.time_s < before:
            number = message.sequence
        count = await self._transport.purge(self.content, pattern, before=number + 1) if number else 0
        self._dropped = oldest.sequence, margin_s
        return count
