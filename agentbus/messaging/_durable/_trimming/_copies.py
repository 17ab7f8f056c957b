"""Finds what the streams of other places, and the log of this place, have yet to copy from an outbox."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import cast

from ...._support._subjects import ALL
from ....errors import StorageFailed
from ....transports._domains import DomainTransport, StreamLayout
from ....transports._interface import Inspecting, StreamState, Transport
from ..._sites._site_placement import Placement
from .._retention import Reader
from ._holds import Hold, Span
from ._removal import AT_ONCE, for_each, last_before

ANSWER_S = 2.0
"""Seconds for which another place may take to report its position."""
UNSAVED_S = 300.0
"""nats-server saves its positions in the sources of a stream at least every 150 s."""


def cutoff_prefix(domain: str) -> str:
    """Return the start of the metadata keys that show that a stream may have skipped events of a place's outbox."""
    return f"agentbus-cutoff.{domain}."


async def copy_holds(
    transport: Transport, place: Placement, stream: str, copy: str, shared: str, outbox: StreamState
) -> list[Hold]:
    """Return the holds on an outbox. A place that does not answer holds all messages.

    Args:
        stream: The name of the outbox, whose state is `outbox`.
        copy: The name of the stream that copies the outbox at each place.
        shared: The pattern of the messages that other places copy.
    """

    async def hold_of(domain: str) -> Hold:
        # The transport may itself be the view of another place, so even its server's own domain needs a lookup.
        layout = await layout_of(cast("DomainTransport", transport).in_domain(domain), copy)
        source = None if layout is None else layout.sources.get("" if domain == place.domain else place.domain)
        settled = 0 if source is None else source.copied
        if settled > outbox.last:  # The outbox has grown meanwhile, or has been replaced by an earlier copy.
            current = await cast("Inspecting", transport).stream_state(stream)
            settled = outbox.last if settled <= current.last else 0
        if layout is not None and any(key.startswith(cutoff_prefix(place.domain)) for key in layout.metadata):
            settled = 0  # See `_skipped_copies`.
        return Hold(
            reader=Reader("log" if domain == place.domain else "uplink", domain),
            filters=(ALL if domain == place.domain else shared,),
            settled=settled,
            waiting=min(outbox.messages, outbox.last - settled),
        )

    return await asyncio.gather(*map(hold_of, (place.domain, *place.neighbors)))


async def layout_of(transport: Transport, stream: str) -> StreamLayout | None:
    """Return the layout of a stream, or None if the stream is missing or its place does not answer."""
    with suppress(StorageFailed):
        if isinstance(transport, DomainTransport):
            return await transport.stream_layout(stream, timeout_s=ANSWER_S)
    return None


class NewestCopies:
    """Keeps the newest recent message that a stream has copied from each of its sources.

    After a crash, a single server finds its position in a source from the file that it has last saved and from the
    later messages. Without those messages, it would copy events again or skip them. A purge without a filter saves that
    file, so it needs no such care.
    """

    def __init__(self, transport: Transport, stream: str) -> None:
        self._transport = transport
        self._stream = stream
        self._scanned = 0
        self._newest: dict[str, int] = {}  # by source

    async def holds(self, state: StreamState) -> list[Hold]:
        """Return a hold on those messages, with `oldest`. Raises `AgentBusError`."""
        layout = await layout_of(self._transport, self._stream)
        if layout is None or not isinstance(self._transport, DomainTransport):
            return []
        origin_of = self._transport.origin_of
        saved = await last_before(self._transport, self._stream, state, state.time_s - UNSAVED_S)
        active = sum(bool(source.copied) for source in layout.sources.values())
        stop = max(saved, self._scanned if self._scanned <= state.last else 0)
        found: dict[str, int] = {}
        for top in range(state.last, stop, -AT_ONCE):
            sequences = range(top, max(stop, top - AT_ONCE), -1)
            origins = await for_each(lambda sequence: origin_of(self._stream, sequence), sequences)
            found = {origin: at for at, origin in reversed([*zip(sequences, origins, strict=True)]) if origin} | found
            if len(found) >= active:
                break
        self._scanned = state.last
        self._newest = {origin: at for origin, at in (self._newest | found).items() if at > saved}
        return [
            Hold(reader=None, filters=(ALL,), settled=at - 1, finished=[Span(at + 1, state.last)], oldest=at)
            for at in self._newest.values()
        ]
