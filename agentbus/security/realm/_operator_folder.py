"""Read and change the operator's folder of a realm. `_creation` creates the folder.

::

    realm.json            the realm's state, which holds no secrets
    format                the version of the folder's format
    offline/              the keys of the operator, the accounts and the certificate authority
    servers/              the files for nats-server: accounts.conf, tls/, and a folder for each server
    enroller/             the enroller's files: a signing key for each role, the join key, admission rules, registry
    sites/                a folder for the server of each site (see `_site_folders`)
    joiner.id             an identity that may only ask for an enrolment
    join-tokens.json      the join tokens' public keys and labels (see `_join_token_file`)
    HOST.server           the file with which a machine runs a server and an enroller (see `_machine_files`)

Secrets are files of mode 0600 in folders of mode 0700, and no server configuration holds a key. Only the operator's
commands need ``offline/``. Each change derives ``accounts.conf`` and ``account.jwt`` again from ``realm.json`` and the
offline keys.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

from ...errors import ConfigurationError
from ...messaging._sites._site_server_config import join_address, split_address
from .._credentials import Credentials, FormerIssuer, RealmFile, read_secret, write_secret
from .._enrolment_model import Token
from .._nkeys import KeyPair, Kind, key_of, public_nkey
from ..electorate._codec import MAX_SEATS
from ..electorate._model import VOTERS, Member
from . import _server_config as server_files
from ._account_jwts import (
    FOR_EVER_S,
    MOVE_S,
    SYSTEM_S,
    accounts_config,
    streams_account_jwt,
    temporary_user,
    users_account_jwt,
)
from ._certificates import hosts_of
from ._folder_format import require_current_format
from ._identity_issuer import JOINER_S, Wanted, issue_with_reentry
from ._join_token import granting_key
from ._jwt import revocation_times, revocations, signing_keys
from ._machine_files import PREVIOUS_KEY, machine_names, write_machine_files
from ._name_conflicts import check_joined_nodes, names_of
from ._permissions import Layout
from ._record_files import read_cache, write_records
from ._register_records import RealmRecord, assembled
from ._register_replica import RegisterReplica
from ._registry_file import locked, open_books, read_books
from ._server_folders import ServerFolders, host_of, hosts_of_servers, uplink_addresses
from ._state_file import REALM, RealmState, read_state

ACCOUNT_JWT, JOIN_KEY, JOINER, ENROLLER = "account.jwt", "join.key", "joiner.id", "enroller.id"
OWN_VALID_S = {"enroller": 365 * 86400, "joiner": JOINER_S}
"""The validity of the realm's own identities in seconds, by role."""
MAX_FORMER = 64
"""The number of replaced signing keys that are remembered, because their events may still wait in the log."""
REVOCATION_S = 5
"""Seconds in which a revocation reaches the servers. The events that the node stores until then remain valid."""
LOCK = "realm.lock"
LOCK_S = 30.0
"""Seconds to wait for another command that uses the folder."""


class RealmFolder:
    """Administers a realm through the folder that holds its keys and settings.

    Nodes connect to the NATS *users' account*, the *streams' account* holds the data, and the operator's commands use
    the *system account*. NATS describes each account in a JWT that the operator signs. `write`, `sign_anew`, `revoke`,
    `change` and `rotate` return the new JWT of the users' account. `now_s` is always the current time, in seconds since
    1970. See docs/guides/operating-a-realm.md.

    Attributes:
        folder: The folder's path.
        url: The address at which this computer reaches a server, such as a forwarded port, or None to use the realm's
            own addresses. Only the certificate of a current server is accepted there.
        state: The contents of ``realm.json``.

    Raises:
        ConfigurationError: The folder holds no realm, needs ``agentbus realm push`` after an upgrade, or was
            written by a newer agentbus.
    """

    def __init__(self, folder: Path | str, *, url: str | None = None) -> None:
        self.folder = Path(folder)
        self.url = url
        self.state = self._read_state()
        self._servers = ServerFolders(self.folder / "servers")

    def _read_state(self) -> RealmState:
        if (self.folder / REALM).exists():  # Otherwise, `read_state` explains where to find a realm.
            require_current_format(self.folder)
        return read_state(self.folder)

    @property
    def public(self) -> RealmFile:
        """The `RealmFile`."""
        return self.state.public

    @property
    def enroller(self) -> Path:
        """The subfolder to pass to `Enroller`."""
        return self.folder / "enroller"

    @property
    def joiner(self) -> Path:
        """The identity file with which new nodes request an enrolment."""
        return self.folder / JOINER

    def server(self, number: int = 1) -> Path:
        """Return the folder in which to start a server with ``nats-server -c server.conf``."""
        return self._servers.server(number)

    def offline(self, name: str, kind: Kind) -> KeyPair:
        """Load a key from the subfolder ``offline/``, which only the operator needs. Raises `ConfigurationError`."""
        if not (self.folder / "offline").is_dir():
            raise ConfigurationError(
                f"{self.folder / 'offline'} is missing. This command needs the offline keys, so bring it back first."
            )
        return KeyPair.load(self.folder / "offline" / f"{name}.nk", kind)

    def signing(self, role: str) -> KeyPair:
        """Load a role's current signing key. Raises `ConfigurationError`."""
        if role not in self.public.roles:
            raise ConfigurationError(f"no role {role!r}: the roles are {', '.join(self.public.roles)}")
        return signing_key(self.enroller, role)

    def account_jwt(self, now_s: int) -> str:
        """Return the JWT of the users' account, newly signed with the operator's key."""
        return users_account_jwt(self.state, self.offline, max(now_s, self.public.issued_s))

    def write(self, state: RealmState, now_s: int) -> str:
        """Store a new state and its derived files."""
        # Members reject an account that is older than the one they know. The account in an old machine file must be
        # strictly older, or it would replace the current account when its server restarts. Nodes also order
        # the versions of the signing keys by this time.
        now_s = max(now_s, state.public.issued_s + 1)
        public = replace(state.public, issued_s=now_s)
        machines = machine_names(public.urls)
        for name in {*self.state.machines} - {*machines}:
            (self.folder / name).unlink(missing_ok=True)
        self.state = state = replace(state, public=public, machines=machines)
        jwt = self.account_jwt(now_s)
        # A single server must not forget revocations either when it restarts with an old machine file.
        text = self.accounts(jwt, now_s, full=True)
        state_json = json.dumps(state.as_json(), indent=1) + "\n"
        write_secret(self._servers.path / server_files.ACCOUNTS, text)
        for site in state.sites:  # A copy of the site's folder that is made later starts with these revocations.
            if (self.folder / "sites" / site).is_dir():
                write_secret(self.folder / "sites" / site / server_files.ACCOUNTS, text)
        for folder in (self.enroller, self.folder):
            write_secret(folder / REALM, state_json)
        write_secret(self.enroller / ACCOUNT_JWT, jwt + "\n")
        for path, held in self._own().items():
            # A running node adopts the changed file.
            if replace(held.realm, issued_s=0) != replace(public, issued_s=0):
                replace(held, realm=public).save(path)
        write_for_machines(self.folder)
        return jwt

    def streams_jwt(self, now_s: int, *, servers: int = 0, connections: int = 0) -> str:
        """Like `account_jwt`, but for the streams' account.

        Its streams may use the storage of `servers` servers, by default all. It accepts `connections` clients, which is
        0 except during a migration.
        """
        now_s = max(now_s, self.public.issued_s)  # The servers keep the newest JWT.
        return streams_account_jwt(self.state, self.offline, now_s, servers=servers, connections=connections)

    def accounts(self, jwt: str, now_s: int, *, full: bool, servers: int = 0, connections: int = 0) -> str:
        """Return the text of ``accounts.conf``, which holds the accounts' JWTs. See also `streams_jwt`.

        Args:
            jwt: The JWT of the users' account.
            full: Whether servers store pushed JWTs on disk, as a cluster needs, instead of in memory.
        """
        streams = self.streams_jwt(now_s, servers=servers, connections=connections)
        return accounts_config(self.state, self.offline, now_s, users_jwt=jwt, streams_jwt=streams, full=full)

    @contextmanager
    def exclusive(self) -> Generator[None]:
        """Lock the folder against other processes, and reload `state`."""
        with locked(self.folder / LOCK, f"the realm in {self.folder}", LOCK_S):
            self.state = self._read_state()
            yield

    def sign_anew(self, now_s: int) -> str:
        """Regenerate the files that are derived from the realm's state."""
        with self.exclusive():
            return self.write(self.state, now_s)

    def revoke(self, user: str, now_s: int, *others: str) -> str:
        """Permanently revoke users' keys. Even an uninformed enroller cannot admit them again."""
        for each in (user, *others):
            key_of(each, Kind.USER)
        with self.exclusive():
            revoked = {**self.state.revoked, **dict.fromkeys((user, *others), FOR_EVER_S)}
            times = {**dict.fromkeys((user, *others), now_s + REVOCATION_S), **self.state.revoked_at}
            return self.write(replace(self.state, revoked=revoked, revoked_at=times), now_s)

    def change(self, layout: Layout, now_s: int) -> str:
        """Replace the realm's buckets, jobs and ledgers."""
        with self.exclusive():
            return self.write(replace(self.state, layout=layout), now_s)

    def take_over(self, claims: Mapping[str, Any], now_s: int) -> None:
        """Copy the servers' revocations, which may come from another copy of this folder.

        `claims` is their decoded JWT of the users' account. Raises `ConfigurationError` if this folder lacks their
        newer signing key.
        """
        with self.exclusive():
            public, revoked = self.public, revocations(claims)
            known = {key for keys in public.roles.values() for key in keys} | {each.key for each in public.former}
            if claims["iat"] > public.issued_s and not {*signing_keys(claims)} <= known:
                raise ConfigurationError(
                    f"{self.folder} is an old copy: the servers know newer signing keys. Use the folder in which "
                    "agentbus realm rotate was run last"
                )
            merged = {
                user: max(at, self.state.revoked.get(user, 0))
                for user, at in revoked.items()
                if user not in self.state.former_sites
            }
            if merged.keys() - self.state.revoked.keys():
                times = {**revocation_times(claims), **self.state.revoked_at}
                self.write(replace(self.state, revoked={**self.state.revoked, **merged}, revoked_at=times), now_s)

    def rotate(self, role: str, now_s: int, *, keep: bool = True) -> str:
        """Give a role a new signing key, and update the identity files of the enroller and the joiner.

        If the enroller or the joiner has the role `role`, it also gets a new enrolment.

        Args:
            keep: Whether the old key's identities stay valid until they expire. If False, they are disconnected, and
                even durable events under the role's earlier keys are refused.
        """
        # The old key signs the new enrolment of the enroller or the joiner, because members already know that key. With
        # ``keep=False``, the old key is revoked, so the new key signs.
        with self.exclusive():
            return self._rotate(role, now_s, keep=keep)

    def _rotate(self, role: str, now_s: int, *, keep: bool) -> str:
        public = self.public
        if role not in public.roles:
            raise ConfigurationError(f"no role {role!r}: the roles are {', '.join(public.roles)}")
        self.offline("operator", Kind.OPERATOR)  # Fail on a missing key before anything is changed.
        # The keys differ if an earlier rotation was killed halfway.
        if keep and self.signing(role).public == public.roles[role][0]:
            self._enroll_own(role, now_s)
            if role == "enroller":  # The machines' enrollers keep signing with the key that all members know.
                write_secret(self.enroller / PREVIOUS_KEY, self.signing(role).reveal_seed() + "\n")
        fresh = KeyPair.create(Kind.ACCOUNT)
        keys = (fresh.public, *(public.roles[role][:1] if keep else ()))
        # The old keys count until the end of the current second.
        gone = [FormerIssuer(key=key, role=role, until_s=now_s + 1) for key in public.roles[role][1:]]
        former = [*public.former, *gone] if keep else [each for each in public.former if each.role != role]
        former = former[-MAX_FORMER:]
        cut = list(public.cut[-MAX_FORMER:])
        if not keep:
            leaked = (*public.roles[role], *(each.key for each in public.former if each.role == role))
            cut += [FormerIssuer(key=key, role=role, until_s=now_s) for key in leaked]
        write_secret(self.enroller / "roles" / f"{role}.nk", fresh.reveal_seed() + "\n")
        changed = replace(public, roles={**public.roles, role: keys}, former=tuple(former), cut=tuple(cut))
        jwt = self.write(replace(self.state, public=changed), now_s)
        if not keep:
            self._enroll_own(role, now_s)
        return jwt

    def _own(self) -> dict[Path, Credentials]:
        """Load the realm's own identities. An unreadable file is skipped, so that it blocks no command."""
        found: dict[Path, Credentials] = {}
        for path in (self.joiner, self.enroller / ENROLLER):
            with suppress(ConfigurationError):
                found[path] = Credentials.load(path)
        return found

    def _enroll_own(self, role: str, now_s: int) -> None:
        """Enroll the realm's own identities of this role again."""
        for path, held in self._own().items():
            if held.enrolled.role == role:
                pair = held.pair if held.pair.public not in self.state.revoked else KeyPair.create()
                wanted = Wanted(key=pair.key, node=held.enrolled.node, role=role, names=held.enrolled.names)
                self.enroll(pair, wanted, now_s, OWN_VALID_S[role]).save(path)

    @property
    def certificate(self) -> str:
        """The servers' TLS certificate in PEM format. Raises `ConfigurationError`."""
        return self._servers.certificate()

    def renew(self, now_s: int, hosts: Sequence[str] = ()) -> datetime:
        """Issue a new TLS key and certificate for the servers, and return the certificate's expiry time.

        The authority stays the same, and running servers must reload their configuration. ``enroller.id`` and
        ``joiner.id`` are renewed too, even after expiry.

        Args:
            hosts: New hosts, as for `create`. The certificate also covers the old hosts, which nodes use until they
                renew.
        """
        ca_key = self.ca_key()
        if hosts:
            self._move(hosts, now_s)
        until = self._servers.renew_certificate(self.public.ca, ca_key, hosts, now_s)
        for role in OWN_VALID_S:
            self._enroll_own(role, now_s)
        return until

    def ca_key(self) -> str:
        """Read the secret key of the certificate authority. Raises `ConfigurationError`."""
        return read_secret(self.folder / "offline" / "ca.key", "bring offline/ back for this command")

    def _move(self, hosts: Sequence[str], now_s: int) -> None:
        """Changes the names by which members, sites and the servers of a cluster reach the servers."""
        each = hosts_of_servers(hosts, self.state.servers)
        with self.exclusive():
            urls = self._servers.set_hosts(each, self.public.urls)
            renamed = dict(zip(map(host_of, self.state.server_urls.values()), each, strict=True))
            addresses = map(split_address, self.state.uplinks)
            uplinks = tuple(join_address(renamed.get(host, host), port) for host, port in addresses)
            self.write(replace(self.state, uplinks=uplinks, public=replace(self.public, urls=urls)), now_s)

    def check_growth(self, servers: int, hosts: Sequence[str]) -> None:
        """Raises `ConfigurationError` if `grow` cannot be run with these arguments."""
        hosts_of_servers(hosts or [host_of(self.public.urls[0])], servers)
        self.ca_key()
        hosts_of(self.certificate)

    def grow(self, servers: int, hosts: Sequence[str], now_s: int, *, listen: str = "") -> None:
        """Reconfigure a single server as a cluster, after you have migrated its streams.

        Args:
            hosts: As for `create`. The default is the first server's host.
            listen: By default, 0.0.0.0 for several hosts, and otherwise the first server's address.
        """
        first = self.public.urls[0]
        each = hosts_of_servers(hosts or [host_of(first)], servers)
        urls = self._servers.form_cluster(self.public.realm, each, first, listen)
        with self.exclusive():
            state = replace(self.state, servers=servers, public=replace(self.public, urls=urls))
            if state.uplinks:
                addresses = uplink_addresses(state.uplinks[0], urls)
                state = replace(state, uplinks=tuple(join_address(*address) for address in addresses))
            self.write(state, now_s)
        self.renew(now_s, each)

    def streams_user(self, now_s: int) -> tuple[KeyPair, str]:
        """Create a temporary user of the streams' account for a data migration, and return its key pair and JWT."""
        return temporary_user(self.offline("streams", Kind.ACCOUNT), now_s, MOVE_S)

    def system_user(self, now_s: int) -> tuple[KeyPair, str]:
        """Create a user of the system account for one command, and return its key pair and JWT."""
        return temporary_user(self.offline("system", Kind.ACCOUNT), now_s, SYSTEM_S)

    def enroll(self, pair: KeyPair, wanted: Wanted, now_s: int, valid_s: int) -> Credentials:
        """Enroll a key by hand with the role's signing key, without an enroller.

        The key takes over the node's name, and an `agent` votes from the next voter set. Raises `ConfigurationError`,
        for example for an unknown role or job, or a revoked key. Raises `Conflict` if a node with a join token has
        an agent's name. Unlike ``agentbus identity enroll``, this checks only the members that the folder knows.
        """
        self.check(wanted)
        if (public := public_nkey(wanted.key, Kind.USER)) in self.state.revoked:
            raise ConfigurationError(f"{public} has been revoked: make another key")
        self._check_agent_names(wanted, now_s)
        issued = issue_with_reentry(wanted, self.signing, self.public, now_s, valid_s)
        member = Member(
            key=wanted.key,
            node=wanted.node,
            role=wanted.role,
            issued_s=now_s,
            until_s=now_s + valid_s,
            votes_from_s=now_s if wanted.role in VOTERS else None,
            by_hand_s=now_s,
            names=wanted.names,
            gateway=wanted.gateway,
            token=b"",
            issuer=self.signing(wanted.role).key,
        )
        with open_books(self.enroller) as books:
            others = [each for each in books.members if each.key != member.key and each.node != member.node]
            if sum(each.until_s > now_s for each in others) >= MAX_SEATS:
                raise ConfigurationError(f"{MAX_SEATS} identities are enrolled: revoke one, or wait until one expires")
            for each in books.members:
                if each.node == member.node:  # The sponsor's quota follows the node to its new key.
                    books.follow(each.key, member.key)
            earlier = [each.last_expiry_s for each in (*books.members, *books.former) if each.key == member.key]
            books.members = (*others, replace(member, other_until_s=max(earlier, default=0.0)))
        write_for_machines(self.folder)
        return Credentials(
            pair=pair,
            jwt=issued.jwt,
            enrolment=issued.enrolment,
            realm=self.public,
            epoch_set=books.signed,
            reentry=issued.reentry,
            revoked={user: self.state.revoked_at.get(user, FOR_EVER_S) for user in self.state.revoked if user != "*"},
        )

    def _check_agent_names(self, wanted: Wanted, now_s: int) -> None:
        known = read_books(self.enroller).usable(now_s)
        if cached := read_cache(self.enroller):
            known += assembled(RegisterReplica(self.public.operator, cached).nodes().values()).usable(now_s)
        holders = [each for each in known if public_nkey(each.key) not in self.state.revoked]
        own = next((each for each in holders if each.node == wanted.node), None)
        check_joined_nodes(wanted, holders, names_of(own))

    def check(self, wanted: Wanted) -> None:
        """Raise `ConfigurationError` if `wanted` names a role or a job that the realm does not have."""
        self.signing(wanted.role)
        if missing := {*wanted.jobs} - {*self.state.layout.jobs}:
            raise ConfigurationError(
                f"realm {self.public.realm!r} has no job {min(missing)!r}: agentbus realm change --job adds one"
            )

    def add_token(self, key: bytes, token: Token) -> None:
        """Register the public `key` of a one-time token, and the enrolment that it grants.

        Raises `ConfigurationError`.
        """
        with open_books(self.enroller) as books:
            books.tokens = {**books.tokens, key: token}
        write_for_machines(self.folder)


def write_for_machines(folder: Path) -> None:
    """Derive the operator's records and the machine files from a realm's folder."""
    enroller = folder / "enroller"
    with open_books(enroller) as register:  # The lock keeps a slow command from overwriting newer files.
        state = read_state(folder)
        jwt = read_secret(enroller / ACCOUNT_JWT, "run agentbus realm push").strip()
        record = RealmRecord(state=state, account_jwt=jwt)
        write_records(
            enroller, record, granting_key(join_key(enroller)).key, register, signing_key(enroller, "operator")
        )
        write_machine_files(folder, state)


def replace_join_key(folder: Path) -> None:
    """Give a realm a new join key, which invalidates its join tokens. Raises `ConfigurationError`."""
    write_secret(folder / "enroller" / JOIN_KEY, secrets.token_urlsafe(32) + "\n")
    write_for_machines(folder)


def join_key(enroller: Path) -> str:
    """Read the realm's join key. Raises `ConfigurationError`."""
    return read_secret(enroller / JOIN_KEY, "restore it from a backup").strip()


def signing_key(enroller: Path, role: str) -> KeyPair:
    """Load a role's current signing key. Raises `ConfigurationError`."""
    return KeyPair.load(enroller / "roles" / f"{role}.nk", Kind.ACCOUNT)
