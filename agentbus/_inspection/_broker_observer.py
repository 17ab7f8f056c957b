"""Observe a realm's broker: its servers, streams, durable names, singletons, entities, uplinks and expiry dates.

Agents can report only on themselves, and only while they run. The worst incidents are therefore visible only at the
broker. The observer reads each part separately. A part that it cannot read keeps its last value and is listed as
unreadable, so that no caller takes missing facts for good news.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from time import monotonic
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from .._readers._homes import HomeSearch
from ..errors import AgentBusError, StorageFailed, Unauthorized
from ..messaging._durable._retention import Holder
from ..messaging._durable._trimming._trimmer import Trimmer
from ..messaging._sites._site_placement import locate, site_of
from ._cluster_state import ClusterState, read_cluster
from ._durable_names import DurableNames, DurableStatus
from ._entities import Entities, EntityStatus
from ._failed_turns import FailedTurns
from ._queries import CommandConnection
from ._replica_damage import ReplicaDamage
from ._singletons import SingletonStatus, read_singletons
from ._uplinks import UplinkStatus, uplink_status

if TYPE_CHECKING:
    from ..security._credentials import RealmFile
    from ..security._expiry_warnings import Expiry
    from ..security.electorate._model import Member

PARTS = ("Servers", "Durable names", "Sites", "Expiry dates")
TIMEOUT_S = 10.0
"""JetStream waits for several seconds before it lists a stream as unavailable."""
PERMIT = "Use an identity with the role operator."
REGISTER_S = 300.0
"""Seconds between two reads of the register of members."""


class BrokerObserver:
    """The state of the broker at the last `read`.

    Args:
        realm_file: The public facts of a realm with identities, or None.

    Attributes:
        damage: The damaged replicas. A comparison takes seconds, so `read` does not make one.
        unreadable: Why a part could not be read, by the part's name in `PARTS`.
        denied: The unreadable parts for which the connection lacks a permission.
    """

    def __init__(
        self, link: CommandConnection, realm: str, realm_file: RealmFile | None, timeout_s: float = TIMEOUT_S
    ) -> None:
        self._link, self._realm, self._realm_file, self._timeout_s = link, realm, realm_file, timeout_s
        self._durables = DurableNames(link, realm, timeout_s)
        self._search = HomeSearch(link.transport, realm)
        self._entities = Entities(link, timeout_s)
        self._trimmer: Trimmer | None = None
        self._people: tuple[float, list[Expiry]] = -inf, []
        self.cluster = ClusterState((), ())
        self.damage = ReplicaDamage(link)
        self.failed_turns = FailedTurns(link, realm, timeout_s)
        self.durables: Sequence[DurableStatus] = ()
        self.singletons: Sequence[SingletonStatus] = ()
        self.entities: Sequence[EntityStatus] = ()
        self.uplinks: Sequence[UplinkStatus] = ()
        self.holders: Sequence[Holder] = ()
        self.expiries: Sequence[Expiry] = ()
        self.unreadable: dict[str, str] = {}
        self.denied: set[str] = set()

    def located(self, server: str) -> str:
        """Return a server's name, with its host if the realm has several. Pods, for example, have other numbers."""
        urls = self._realm_file.urls if self._realm_file else ()
        hosts = {f"{self._realm}-{number}": urlsplit(url).hostname for number, url in enumerate(urls, 1) if url}
        hosts = hosts or {each.name: each.host for each in self.cluster.servers if each.host}
        return f"{server} on {hosts[server]}" if server in hosts and len({*hosts.values()}) > 1 else server

    @property
    def realm(self) -> str:
        """The name of the observed realm."""
        return self._realm

    @property
    def site(self) -> str:
        """The site or hub whose servers are observed, or an empty string."""
        return site_of(self._link.transport)

    async def read(self, parts: Collection[str] = PARTS) -> None:
        """Read these parts. The other parts need the streams, which are read with the servers."""
        readers = self._read_servers, self._read_durables, self._read_uplinks, self._read_expiries
        wanted = [(part, read) for part, read in zip(PARTS, readers, strict=True) if part in parts]
        for group in (wanted[:1], wanted[1:]):
            await asyncio.gather(*(self._attempt(part, read) for part, read in group))
        if "Durable names" in parts and "Durable names" not in self.unreadable:
            await self._attempt("Durable names", self._read_holders)

    def blind_spots(self) -> dict[str, str]:
        """Return the names of the unreadable parts as one phrase, for each error."""
        parts: dict[str, list[str]] = {}
        for part, error in self.unreadable.items():
            parts.setdefault(error, []).append(part.lower())
        return {error: " and ".join(names).capitalize() for error, names in parts.items()}

    async def _attempt(self, part: str, read: Callable[[], Awaitable[None]]) -> None:
        try:
            await read()
        except AgentBusError as error:
            known = part != "Servers" and str(error) == self.unreadable.get("Servers")
            self.unreadable[part] = (
                f"{str(error).rstrip('.')}. {PERMIT}" if isinstance(error, Unauthorized) and not known else str(error)
            )
            (self.denied.add if isinstance(error, Unauthorized) else self.denied.discard)(part)
        else:
            self.unreadable.pop(part, None)
            self.denied.discard(part)

    def _stream_names(self) -> list[str]:
        if (error := self.unreadable.get("Servers")) is not None:
            raise (Unauthorized if "Servers" in self.denied else StorageFailed)(error)
        return [stream.name for stream in self.cluster.streams]

    async def _read_servers(self) -> None:
        urls = self._realm_file.urls if self._realm_file else ()
        cluster = await read_cluster(self._link, self._realm, self._timeout_s, urls)
        if cluster.error:  # Without a majority, no stream is listed, so the known servers must be remembered.
            answering = {server.name for server in cluster.servers}
            silent = [replace(each, online=False) for each in self.cluster.servers if each.name not in answering]
            self.cluster = ClusterState([*cluster.servers, *silent], self.cluster.streams, cluster.error)
            raise StorageFailed(cluster.error)
        self.cluster = cluster

    async def _read_durables(self) -> None:
        streams = self._stream_names()
        self.singletons = await read_singletons(self._link.transport, self._realm, streams, self._timeout_s)
        agents = await self._search.read(streams)
        self.entities = await self._entities.read(agents.homes)
        replaced = {name for each in self.entities for name in each.replaced_consumers}
        replaced.update(each.consumer for each in agents.former_positions())
        self.durables = await self._durables.read(replaced)
        await self.failed_turns.read(streams)

    async def _read_holders(self) -> None:
        transport = self._link.transport
        place = await locate(transport, self._realm)
        if self._trimmer is None or self._trimmer.place != place:
            self._trimmer = Trimmer(transport, self._realm, place)
        await self._trimmer.measure()
        self.holders = self._trimmer.holders
        limits = {each.reader.name: each.limit for each in self.holders if each.reader.kind == "durable name"}
        for each in self.durables:
            each.at_risk = limits.get(each.name, "") if each.waiting else ""

    async def _read_uplinks(self) -> None:
        transport, realm = self._link.transport, self._realm
        place = await locate(transport, realm, refresh=True)
        asked = (uplink_status(transport, realm, place, other) for other in place.neighbors) if place else ()
        self.uplinks = await asyncio.gather(*asked)

    async def _read_expiries(self) -> None:
        if self._realm_file is None:
            return
        from ..security._expiry_warnings import authority_expiry, server_expiry  # These need the extra `security`.

        authority, site = authority_expiry(self._realm_file), self.site
        servers = [
            server_expiry(each.name, expires_s, site if site in self._realm_file.sites else "")
            for each in self.cluster.servers
            # A machine's certificate lasts as long as the authority.
            if (expires_s := each.certificate_expires_s) and all(expires_s < one.expires_s for one in authority)
        ]
        self.expiries = [*authority, *servers, *self._people[1]]
        if monotonic() - self._people[0] >= REGISTER_S:
            self._people = monotonic(), await self._read_register()
            self.expiries = [*authority, *servers, *self._people[1]]

    async def _read_register(self) -> list[Expiry]:
        """Return the expiries of the operators and approvers. They need not be connected, and nothing renews them."""
        from ..security.realm import _register_records as records
        from ..security.realm._expiry_dates import expiries_of_people
        from ..security.realm._permissions import register_stream

        stream, prefix, transport = register_stream(self._realm), f"{self._realm}.register.", self._link.transport
        if stream not in self._stream_names():
            return []
        members: list[Member] = []
        revoked: Collection[str] = ()
        sequence = 0
        while stored := await transport.after(stream, f"{prefix}operator.>", sequence, timeout_s=self._timeout_s):
            key, sequence = stored.subject.removeprefix(prefix), stored.sequence
            with suppress(*records.UNREADABLE):
                if key == records.REALM_KEY:
                    revoked = records.RealmRecord.decode(records.opened(key, stored.body)[1]).state.revoked
                elif key.startswith(records.BY_HAND):
                    members += records.NodeRecord.decode(records.opened(key, stored.body)[1]).entries.members
        return list(expiries_of_people(members, revoked, "DIR"))
