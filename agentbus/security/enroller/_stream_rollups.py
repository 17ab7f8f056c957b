"""Switch rollups off in stored streams, because a member could use a rollup to empty a stream."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ...errors import AgentBusError
from ...messaging._sites._site_placement import in_domain, outbox_name
from ...messaging._sites._site_streams import content_outbox_name
from ...transports._interface import Transport
from ...transports.nats._transport import NatsTransport
from ..realm._state_file import RealmState


def member_streams(state: RealmState) -> list[str]:
    """Return the streams that members may use. A site has only some of them."""
    realm = state.public.realm
    return [*state.layout.streams, *((outbox_name(realm), content_outbox_name(realm)) if state.uplinks else ())]


async def forbid_rollups(transport: Transport, state: RealmState, site: str = "") -> None:
    """Switch rollups off at a site, or at the transport's own place. Streams that do not answer are skipped."""
    there = in_domain(transport, site) if site else transport

    async def forbid(stream: str) -> None:
        if isinstance(there, NatsTransport):
            with suppress(AgentBusError):  # `doctor` reports what remains.
                await there.forbid_rollups(stream)

    await asyncio.gather(*map(forbid, member_streams(state)))
