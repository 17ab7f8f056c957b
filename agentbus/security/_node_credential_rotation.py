"""Connect a node with its credentials, and replace the credentials without losing the connection.

Use it as ``Node(identity=Identity.load("courier.id"), agents=[...])``. The credentials may change while the node runs,
because `Renewal` requests new ones or `agentbus identity enroll` rewrites the file. Each new connection uses the newest
credentials.

If no enroller renews an enrolment in time, the broker refuses the node. The node then connects with its `Reentry`
credentials, which only allow it to ask for a new enrolment.

The secret key never leaves the `KeyPair`, and every connection uses TLS. An expired identity raises a typed error that
says what to do.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Self

from .._concurrency._tasks import OwnedTasks, cancel_and_wait, restarting
from .._support._storage_defaults import HUB
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError, ConfigurationError, Unauthorized
from ..messaging._durable._realm_event_history import HistoryWriter
from ..messaging._sites._site_placement import site_of
from ..runtime._node import Node
from ..transports._interface import Transport
from ..transports.nats._transport import Endpoint, NatsTransport, prefer_local_server
from ._credentials import Credentials, trusting
from ._enrolment_renewal import Renewal, RenewalConfig, renewed
from ._enrolment_signatures import Issuers
from ._expiry_warnings import (
    ENROLL_AGAIN,
    NOT_RENEWED,
    Expiry,
    authority_expiry,
    identity_expiry,
    own_expiry,
    server_expiry,
    warn_daily,
)
from ._frame_signing_guard import Guard
from ._identity_file import IdentityFile, issue_times
from ._name_reservations import NameReservations
from ._realm_keys import CurrentKeys
from ._server_trust import trusting_at
from .electorate import Electorate
from .electorate._voter_set_follower import VoterSetFollower
from .enroller._key_updates import KeyFollower
from .sealing._group_encryption import unsealed_key

REPORT_S = 15.0
"""The longest time, in seconds, between two checks whether a renewal is late."""
MAKERS = ("enroller", "operator")
"""The roles that may create streams."""
ANSWERERS = ("agent", "operator")
"""The roles that may subscribe to the requests for all agents."""
FOLLOWERS = ("agent", "operator")
"""The roles that may follow the realm's voter sets. The others know only the one that came with their enrolment."""


class Identity:
    """The identity of one node: its credentials, their renewal, and the guard that signs its frames.

    An identity file holds `Credentials`, and a running node reloads a rewritten file within two seconds. See
    docs/guides/identities.md.

    A running node receives rotations and revocations from the enrollers within seconds, and renews its identity as soon
    as an enroller has a new signing key for its role.

    A renewal switches connections without losing or duplicating messages. During the switch, requests and messages to a
    named agent can be reordered, and one of two identical messages from a program without agentbus may be dropped.

    The broker refuses an expired identity. The roles ``agent`` and ``observer`` can still renew for 7 days, try at
    least once a minute, and regain any vote. Otherwise, you must enroll the node again.

    ``identity not renewed`` is logged if no enroller replies or the renewal is refused. For an identity that lasts over
    a day, it gives the expiry date, daily during the last 30 days. ``a certificate expires soon`` is logged daily, with
    the date and the remedy, during the last 30 days of the server's certificate, the realm's authority, or a long-lived
    identity that the node does not renew.

    A request that the role forbids raises `Unauthorized` immediately. ``agentbus call`` with an identity also signs its
    request, and verifies the called agent's signature.

    Args:
        path: The file for renewed credentials, if any. If it is not writable, they go to `$AGENTBUS_HOME`, or else stay
            in memory.
        renewal: When to renew, or None for never.
        clock: Returns seconds since 1970.
        wire: Creates the transport from the arguments of `NatsTransport`.

    Attributes:
        credentials: The newest credentials.
        guard: The node's `Guard`.
        electorate: The `Electorate`, which is empty until a voter set is known.
        renewals: The number of renewals.
    """

    _renewed_elsewhere = False
    _servers_only = False  # See `trusting_at` for these two values, which only a realm's folder sets.
    _retired_pins: frozenset[str] = frozenset()

    def __init__(
        self,
        credentials: Credentials,
        *,
        path: Path | None = None,
        renewal: RenewalConfig | None = None,
        clock: Callable[[], float] = time.time,
        wire: Callable[..., NatsTransport] = NatsTransport,
    ) -> None:
        self.credentials = credentials
        realm = credentials.realm
        self.guard = Guard(
            credentials.pair,
            credentials.enrolment,
            realm.issuers,
            realm.realm,
            former=realm.former_issuers,
            clock=clock,
        )
        self._file = IdentityFile(path, credentials) if path is not None else None
        keys = CurrentKeys.of_credentials(credentials)
        self._trust(self._file.with_stored_keys(keys) if self._file is not None else keys)
        self.electorate = Electorate(self.realm, self._enroller_keys)
        self._following = VoterSetFollower(self.electorate, self.realm, self.node)
        self._following.take(credentials.epoch_set)
        self.renewals = 0
        self._key_followers: dict[Transport, KeyFollower] = {}
        self._clock = clock
        self._wire = wire
        self._reservations = NameReservations(lambda: self.credentials, clock)
        self._transport: NatsTransport | None = None
        self._url: str | None = None
        self._warnings = OwnedTasks()
        self._renewal = Renewal(self, renewal, clock, self._rotated) if renewal is not None else None
        self._renew_at = (renewal or RenewalConfig()).at
        self._valid_s = renewal.valid_s if renewal is not None else 0

    @classmethod
    def load(
        cls,
        path: Path | str,
        *,
        renewal: RenewalConfig | None = None,
        clock: Callable[[], float] = time.time,
        wire: Callable[..., NatsTransport] = NatsTransport,
    ) -> Self:
        """Load a file that `agentbus identity enroll` has created. Each renewal rewrites the file.

        For a read-only file, such as a mounted secret, the copy in ``$AGENTBUS_HOME`` is used if it is newer and has
        the same key.

        Raises:
            ConfigurationError: The file is missing, everybody can read it, its group can change it, or it holds no
                enrolled identity.
        """
        held = IdentityFile(Path(path), Credentials.load(path)).load()
        return cls(held, path=Path(path), renewal=renewal or RenewalConfig(), clock=clock, wire=wire)

    @property
    def node(self) -> str:
        """The node's name."""
        return self.credentials.enrolled.node

    @property
    def realm(self) -> str:
        """The realm's name."""
        return self.credentials.realm.realm

    @property
    def site(self) -> str:
        """The node's site, or empty at the hub and in a realm without sites."""
        domain = site_of(self._transport) if self._transport is not None else ""
        return "" if domain == HUB else domain

    @property
    def expired(self) -> bool:
        """Whether the newest credentials have expired."""
        return self.credentials.enrolled.expires_s <= self._clock()

    @property
    def hears_all(self) -> bool:
        """Whether the role may subscribe to requests to all agents."""
        return self.credentials.enrolled.role in ANSWERERS

    @property
    def hears_discovery(self) -> bool:
        """Whether the role may subscribe to discovery queries. Only an ``approver``, which hosts no agents, may not."""
        return self.credentials.enrolled.role != "approver"

    @property
    def _reads_streams(self) -> bool:
        return self.credentials.enrolled.role in ("agent", *MAKERS)

    @property
    def _is_enroller(self) -> bool:
        return self.credentials.enrolled.role == "enroller"

    def issuers(self) -> Issuers:
        """Return the realm's current issuers."""
        return self._keys.issuers

    def _enroller_keys(self) -> list[bytes]:
        return [key for key, role in self.issuers().items() if role == "enroller"]

    def _file_issuer(self) -> str:
        return "" if self._file is None else self._file.outdated_issuer(self._clock())

    def _rotated(self) -> bool:
        return self._keys.can_update(self.credentials)

    async def _follow_keys(self, transport: Transport) -> None:
        """Fetch the realm's current keys before the first message is verified, and follow them until `end`."""
        if self.credentials.enrolled.role != "joiner":
            follower = KeyFollower(
                transport, lambda: self.credentials, lambda: self._keys, self._learn, self._file_issuer
            )
            self._key_followers[transport] = follower
            await follower.start()

    async def _unfollow_keys(self, transport: Transport) -> None:
        if (follower := self._key_followers.pop(transport, None)) is not None:
            await follower.stop()

    def _learn(self, received: CurrentKeys) -> None:
        before, keys = self._keys, self._keys.merged(received)
        if keys == before:
            return
        self._trust(keys)
        if keys.roles != before.roles:
            self._following.check_again()
        changed = (keys.roles, keys.revoked) != (before.roles, before.revoked)
        if self._file is not None and (changed or self._rotated()):  # The parent of worker processes reads this too.
            self._file.save_keys(keys)

    def _trust(self, keys: CurrentKeys) -> None:
        self._keys, distrust = keys, keys.distrust
        if self.credentials.enrolled.role == "enroller":  # It checks revocations itself, and replies with the reason.
            distrust = replace(distrust, revoked={})
        self.guard._trust(keys.issuers, keys.former_issuers, distrust)  # pyright: ignore[reportPrivateUsage]

    def connection(self, url: str | None = None) -> NatsTransport:
        """Create a transport that connects with this identity to `url`, or to the realm's URLs.

        `url` may be a site, or any address that leads to one of the realm's current servers, such as a forwarded port.

        Raises:
            ConfigurationError: The URL is not a NATS URL.
        """
        role, realm = self.credentials.enrolled.role, self.credentials.realm
        self._url = url
        # Uplinks do not carry the marked inboxes, so a site cannot read what the hub's streams send to the hub's nodes.
        at_hub = bool(realm.sites) and (url is None or self._servers_only or {*url.split(",")} <= {*realm.urls})
        self._transport = self._wire(
            url or self.credentials.realm.url,
            name=self.node,
            tls=trusting(self.credentials.realm),
            inbox_prefix=f"{self.realm}.in.{self.node}.own" + (f".{HUB}" if at_hub else ""),
            resolve=lambda: self._endpoint(url),
            restricted=True,
            makes_streams=role in MAKERS,
        )
        if role == "agent":  # A joiner cannot detect a server that is cut off, so each attempt picks one at random.
            prefer_local_server(self._transport, probed=f"agentbus_{self.realm}_log")
        return self._transport

    async def take(self, credentials: Credentials, *, timeout_s: float = 5.0) -> None:
        """Store new credentials, and open a new connection with them before closing the old connection.

        Raises:
            ConfigurationError: The credentials belong to another node.
            NotConnected, Unauthorized: The new connection failed, and the current one stays open.
        """
        # nats-server closes a connection when its JWT expires, so the new connection is opened first. The old one stays
        # open for 10 s, to receive replies to earlier requests. While both are subscribed, a request or a message to a
        # named agent arrives on only one of them. Other messages can arrive on both, and the node drops the second
        # copy.
        if credentials.enrolled.node != self.node or credentials.realm.realm != self.realm:
            raise ConfigurationError(f"the credentials are not for node {self.node!r} of realm {self.realm!r}")
        self._keep(credentials)
        if self._transport is not None:
            await self._transport.renew(timeout_s=timeout_s)

    def _keep(self, credentials: Credentials) -> None:
        self._go_on(credentials)
        self.renewals += 1
        if self._file is not None:
            self._file.save(replace(credentials, epoch_set=self.electorate.signed))

    def found(self) -> Credentials | None:
        """Return the file's credentials if a program such as `agentbus identity rotate` has replaced them, or None."""
        held = self.credentials
        if self._file is None or not self._file.changed():
            return None
        try:
            kept = self._file.load()
        except ConfigurationError:
            return None
        stored, current = kept.enrolled, held.enrolled
        if (stored.node, stored.realm) != (current.node, current.realm) or stored.expires_s <= self._clock():
            return None
        # A secret with a new key may reach its mount only after the old key has been renewed once more.
        newer = issue_times(kept) >= issue_times(held) or (self._file.outdated and kept.pair != held.pair)
        return kept if newer and (kept.enrolment, kept.realm) != (held.enrolment, held.realm) else None

    def _go_on(self, credentials: Credentials) -> None:
        """Sign and connect with these credentials from now on. If this raises `Unauthorized`, nothing has changed."""
        keys = CurrentKeys.of_credentials(credentials).merged(self._keys)
        self.guard.renew(credentials.enrolment, credentials.pair, keys.issuers)
        self.credentials = credentials
        self._trust(keys)
        self._following.take(credentials.epoch_set)

    async def come_back(self) -> Credentials:
        """Renew an expired enrolment at the URL that `connection` last used, and return the new credentials.

        Raises:
            Unauthorized, Refused: It is too late for a renewal.
            NotConnected, NoResponders, DeadlineExceeded: No enroller answers.
        """
        held = self.credentials
        asking = held.asking
        if asking is None or asking.enrolled.expires_s <= self._clock():
            raise self._expired()
        reentering = Identity(asking, clock=self._clock, wire=self._wire)
        reentering._trust(self._keys)
        async with Node(self._url, identity=reentering) as node:
            return await renewed(node, held, self._clock(), valid_s=self._valid_s, site=reentering.site)

    def unseal_content_key(self, group: str, sealed: bytes) -> bytes | None:
        """See `GroupMember.unseal_content_key`."""
        return unsealed_key(sealed, group=group, pair=self.credentials.pair)

    def _expired(self, remedy: str = ". Run agentbus identity enroll again.") -> Unauthorized:
        return Unauthorized(f"the identity of node {self.node!r} has expired{remedy}")

    def begin(self, speaker: Speaker) -> None:
        """Start renewing the credentials, receiving the realm's new voter sets, and warning of expiry dates."""
        # A joiner connects only for a moment, on behalf of another identity.
        if self._transport is not None and not self._warnings and self.credentials.enrolled.role != "joiner":
            warnings = partial(warn_daily, self._transport, self.node, self._expiries, self._clock)
            self._warnings.spawn(restarting(warnings), f"{self.node}: expiry warnings")
            if isinstance(speaker, Node):
                reports = partial(self._report_expiries, speaker.bus.shared(HistoryWriter))
                self._warnings.spawn(restarting(reports), f"{self.node}: expiry reports")
        if self._transport is not None and self.credentials.enrolled.role in FOLLOWERS:
            self._following.begin(self._transport)
        if self._renewal is not None:
            self._renewal.begin(speaker)

    async def end(self) -> None:
        """Stop everything that `begin` has started."""
        await cancel_and_wait(*self._warnings)
        await self._following.end()
        await self._reservations.end()
        for transport in list(self._key_followers):
            await self._unfollow_keys(transport)
        if self._renewal is not None:
            await self._renewal.end()

    def _expiries(self) -> list[Expiry]:
        """Return the dates on which this node will stop working. `Renewal` warns of an identity that it renews."""
        found, transport = authority_expiry(self.credentials.realm), self._transport
        expires_s = transport.certificate_expires_s if transport is not None else None
        # Renewing a certificate that lasts as long as the authority, such as a machine's, would not help.
        if transport is not None and expires_s is not None and all(expires_s < each.expires_s for each in found):
            found.append(server_expiry(transport.server_name, expires_s, self.site))
        if self._renewal is None and not self._renewed_elsewhere:
            found += identity_expiry(self.credentials)
        return found

    async def _report_expiries(self, history: HistoryWriter) -> None:
        """Put near expiry dates into the history. After such a date, the node cannot report why it is gone."""

        def near() -> list[dict[str, Any]]:
            found = [*self._expiries(), *self._unrenewed()]
            return [asdict(each) for each in found if each.is_near(self._clock())]

        history.expiries, overdue = near, bool(self._unrenewed())
        if near():
            history.announce()
        while True:
            enrolled = self.credentials.enrolled
            await asyncio.sleep(min(REPORT_S, (enrolled.expires_s - enrolled.issued_s) / 20))
            if overdue != (overdue := bool(self._unrenewed())):
                history.announce()

    def _unrenewed(self) -> list[Expiry]:
        """Return the identity's expiry if its renewal is clearly late. The program itself may do the renewing."""
        enrolled, asks = self.credentials.enrolled, self._renewal is not None or self._renewed_elsewhere
        late_s = enrolled.issued_s + (enrolled.expires_s - enrolled.issued_s) * (2 * self._renew_at + 1) / 3
        return [own_expiry(self.credentials, NOT_RENEWED if asks else ENROLL_AGAIN)] if self._clock() > late_s else []

    async def _endpoint(self, url: str | None) -> Endpoint:
        """Return the server and credentials for the next connection.

        Raises `Unauthorized` if the credentials have expired, or `ConfigurationError`.
        """
        if (kept := self.found()) is not None:
            self._go_on(kept)
        held = self.credentials
        if held.enrolled.expires_s <= self._clock():
            asking = held.asking
            if self._renewal is None or asking is None or asking.enrolled.expires_s <= self._clock():
                raise self._expired()
            if self._renewal.running:  # The renewal task will get new credentials.
                raise self._expired(", and no enroller has renewed it yet. The node keeps trying.")
            try:
                held = await self.come_back()
            except AgentBusError as error:
                raise self._expired(f", and could not be renewed: {error}") from None
            self._keep(held)
        return Endpoint(
            url=url or held.realm.url,
            jwt=held.jwt,
            sign=held.pair.sign,
            tls=trusting_at(held.realm, url, servers_only=self._servers_only, retired=self._retired_pins),
            tls_first=held.realm.tls_first,
        )
