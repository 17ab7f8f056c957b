"""Create the streams of a hub and of its sites in a realm with identities, where ordinary nodes may not create them.

`agentbus site add` creates a site's streams in its folder. The enroller at the hub creates them again over the uplink
if the site has lost its disk, and follows changes of the site's buckets.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from dataclasses import replace

from ..._support._storage_defaults import HUB
from ...errors import AgentBusError
from ...messaging._durable._site_setup import set_up_streams
from ...messaging._durable._stream_growth import StreamGrowth
from ...messaging._sites._site_placement import Placement, in_domain, locate
from ...messaging._sites._site_server_config import site_limits
from ...runtime._migration import migrate, outdated_streams
from ...storage._revisions import with_realm_offset
from ...transports._domains import DomainTransport
from ...transports._interface import StreamState, Transport
from ...transports._stream_specs import StreamLimits, StreamSource, StreamSpec
from ...transports.nats._transport import NatsTransport
from ..electorate._voter_set_follower import epochs_stream, epochs_subject
from ..realm._state_file import RealmState
from ._stream_rollups import forbid_rollups
from ._stream_specs import BUCKET_BYTES, entity_specs, marker_spec, stream_specs

SITE_BUCKETS = ("checkpoints",)
"""The buckets that every site has."""
_ASK_S = 2.0
_MAX_REPEATS = 256
"""The maximum number of copies of a voter set that one check stores. The next check continues."""


async def set_up_hub(transport: Transport, state: RealmState, limits: StreamLimits) -> None:
    """Create or convert the hub's streams. Sources are only added, because the enroller's folder may be an old copy."""
    realm = state.public.realm
    known = await locate(transport, realm, refresh=True)
    sites = sorted({*state.sites, *(known.sites if known is not None else ())})
    await set_up_streams(transport, realm, Placement(HUB, sites=tuple(sites)), limits)


async def set_up_site(transport: Transport, state: RealmState, site: str) -> None:
    """Create a site's streams, through a transport at the site or at the hub. Raises `AgentBusError`."""
    realm, there = state.public.realm, in_domain(transport, site)
    await set_up_streams(transport, realm, Placement(site), site_limits(state.public.sites[site]))
    for spec in _site_specs(state, site):
        await there.ensure_stream(await with_realm_offset(there, realm, spec))
    await forbid_rollups(transport, state, site)  # The site may have been offline during ``realm push``.
    await StreamGrowth(there, realm, StreamLimits()).check(Placement(site))


def _site_specs(state: RealmState, site: str) -> list[StreamSpec]:
    """Describe the stream of a site's markers, its buckets, and last its mirror of the voter sets."""
    realm = state.public.realm
    at_hub = {spec.name: spec for spec in stream_specs(state, StreamLimits(), BUCKET_BYTES)}
    buckets = [f"KV_{realm}_{bucket}" for bucket in (*SITE_BUCKETS, *state.sites[site].buckets)]
    source = StreamSource(name=epochs_stream(realm), domain=HUB, deliver=f"$JS.COPY.{HUB}.{site}")
    mirror = replace(at_hub[source.name], subjects=(), mirror=source)
    limits, place = site_limits(state.public.sites[site]), Placement(site)
    shared = [at_hub[name] for name in buckets if name in at_hub]
    return [marker_spec(realm, limits, place), *shared, *entity_specs(state.layout, limits, place), mirror]


async def _overtake_mirror(transport: Transport, realm: str, mirror: StreamState) -> None:
    """Store the newest voter set again until a site's mirror copies it.

    A restored hub reuses its sequence numbers, and a mirror skips the numbers that it has seen. A mirror cannot be
    reset without leaving its site without a set. Raises `Conflict` if another enroller writes meanwhile.
    """
    subject = epochs_subject(realm)
    newest = await transport.last(epochs_stream(realm), subject)
    if newest is None:
        return
    is_older = 0 < mirror.first_s < newest.time_s - 0.001  # A mirror keeps the time of its only message.
    if mirror.last > newest.sequence or is_older:
        for sequence in range(newest.sequence, mirror.last + 1)[:_MAX_REPEATS]:
            await transport.store(subject, newest.body, message_id=secrets.token_hex(16), expected=sequence)


class SiteProvisioner:
    """Checks that each reachable site has its streams, and migrates the site once the hub has been migrated."""

    def __init__(self) -> None:
        self._made: dict[str, object] = {}
        self._migrated: set[str] = set()

    async def check(self, transport: Transport, state: RealmState, node: str) -> dict[str, AgentBusError]:
        """Create what is missing, and return the error of each reachable site at which that failed."""
        errors: dict[str, AgentBusError] = {}

        async def check_site(site: str) -> None:
            there, wanted = in_domain(transport, site), (state.sites[site], state.layout, state.public.sites[site])
            assert isinstance(there, DomainTransport)
            with suppress(AgentBusError):  # The site is offline.
                mirror = await there.stream_layout(epochs_stream(state.public.realm), timeout_s=_ASK_S)
                try:
                    if mirror is None or self._made.get(site) != wanted:
                        await set_up_site(transport, state, site)
                        self._made[site] = wanted
                    await self._migrate(transport, state.public.realm, site, node)
                except AgentBusError as error:
                    errors[site] = error
                if mirror is not None:
                    await _overtake_mirror(transport, state.public.realm, mirror.state)

        await asyncio.gather(*map(check_site, state.sites))
        return errors

    async def _migrate(self, hub: Transport, realm: str, site: str, node: str) -> None:
        if site not in self._migrated and isinstance(hub, NatsTransport) and not await outdated_streams(hub, realm):
            await migrate(hub.in_domain(site), realm, node)
            self._migrated.add(site)
