"""The operator's folder of a realm: `create` makes it, `RealmFolder` reads and changes it.

::

    realm.json            what the realm is: nothing secret
    offline/              the keys of operator, accounts and authority: for the operator's acts only
    servers/              what its nats-servers need: accounts.conf, tls/, and a folder for each server
    enroller/             what an enroller needs: a signing key a role, the join key, what it demands, and its books
    joiner.id             the identity that may ask to be enrolled, and nothing else

Invariants: secrets are files of mode 0600 in folders of mode 0700; no server configuration holds a key; each change
derives ``accounts.conf`` and ``account.jwt`` anew from ``realm.json`` and the keys in ``offline/``.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ...errors import ConfigurationError
from .._credentials import Credentials, FormerIssuer, RealmFile, read_secret, write_secret
from .._keys import KeyPair, Kind, key_of, public_nkey
from .._model import Token
from ..electorate._codec import MAX_SEATS
from ..electorate._model import VOTERS, Member
from . import _server_config as server_files
from ._account_exports import exports_of, imports_of
from ._admission_config import Demands, write_demands
from ._certificates import authority, check_host, end_of, hosts_of, server_certificate
from ._folder_lock import locked
from ._identity_issuer import LONGEST_S, Wanted, issue_with_reentry
from ._jwt import AccountLimits, account_claims, encode, operator_claims, revocations, signing_keys, system_user_claims
from ._permissions import ROLES, Layout, permissions
from ._registry_file import open_books
from ._server_config import ServerLimits
from ._state import REALM, RealmState, read_state

ACCOUNT_JWT, JOIN_KEY, JOINER, ENROLLER = "account.jwt", "join.key", "joiner.id", "enroller.id"
JOINER_S = 365 * 86400
FORMER_S = 31 * 86400
"""Seconds for which a replaced signing key is remembered: longer than a durable frame is valid."""
MAX_FORMER = 64
FOR_EVER_S = (1 << 32) - 1
"""The time up to which everything issued to a revoked key is void: the year 2106."""
LOCK = "realm.lock"
LOCK_S = 30.0
"""Seconds to wait for another command that uses the folder."""
MOVE_S = 86400
"""Seconds that moving a realm's data into a cluster may take."""
SYSTEM_S = 300
"""Validity in seconds of the system account's user, by which the operator's commands reach the servers."""

_README = """The keys of this realm's operator, of its accounts and of its certificate authority.

Who has them can do everything in the realm. They are needed for the operator's acts only: agentbus identity revoke,
agentbus realm rotate, agentbus realm push. Move this folder to a medium that is offline, and back for these acts.
Neither servers nor enrollers nor nodes need it.
"""


class RealmFolder:
    """A realm's folder. Raises `ConfigurationError` if there is none.

    Attributes:
        folder: its path.
        state: the contents of ``realm.json``.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = Path(folder)
        self.state = read_state(self.folder)

    @property
    def public(self) -> RealmFile:
        """The facts that members know."""
        return self.state.public

    @property
    def enroller(self) -> Path:
        """The folder that an enroller needs."""
        return self.folder / "enroller"

    @property
    def joiner(self) -> Path:
        """The file of the identity that may only ask for an enrolment."""
        return self.folder / JOINER

    def server(self, number: int = 1) -> Path:
        """The folder of a server, to start it in: ``nats-server -c server.conf``."""
        return self.folder / "servers" / str(number)

    def offline(self, name: str, kind: Kind) -> KeyPair:
        """A key of ``offline/``. Raises `ConfigurationError`."""
        if not (self.folder / "offline").is_dir():
            raise ConfigurationError(f"{self.folder / 'offline'} is not there: bring it back for this command")
        return KeyPair.load(self.folder / "offline" / f"{name}.nk", kind)

    def signing(self, role: str) -> KeyPair:
        """A role's present signing key. Raises `ConfigurationError`."""
        if role not in self.public.roles:
            raise ConfigurationError(f"no role {role!r}: there is {', '.join(self.public.roles)}")
        return signing_key(self.enroller, role)

    def account_jwt(self, now_s: int) -> str:
        """The users' account as a JWT, signed by the operator now."""
        state = self.state
        allowed = permissions(state.layout)
        scopes = [(key, role, allowed[role]) for role, keys in state.public.roles.items() for key in keys]
        nothing_stored = AccountLimits(disk_bytes=0, memory_bytes=0)
        streams = self.offline("streams", Kind.ACCOUNT).public
        former = [(former.key, former.role, former.until_s) for former in state.public.former]
        claims = account_claims(
            state.public.account,
            state.public.realm,
            nothing_stored,
            scopes,
            state.revoked,
            former,
            imports=imports_of(state.public.realm, streams),
        )
        return encode(claims, self.offline("operator", Kind.OPERATOR), now_s)

    def write(self, state: RealmState, now_s: int) -> str:
        """Stores a new state, and the files that follow from it; returns the account's new JWT."""
        now_s = max(now_s, state.public.issued_s)  # members take nothing older than what they know
        public = replace(state.public, issued_s=now_s)
        self.state = state = replace(state, public=public)
        jwt = self.account_jwt(now_s)
        text = self.accounts(jwt, now_s, full=state.servers > 1)
        told = json.dumps(state.as_json(), indent=1) + "\n"
        write_secret(self.folder / "servers" / server_files.ACCOUNTS, text)
        for folder in (self.enroller, self.folder):
            write_secret(folder / REALM, told)
        write_secret(self.enroller / ACCOUNT_JWT, jwt + "\n")
        for path, held in self._own().items():
            if replace(held.realm, issued_s=0) != replace(public, issued_s=0):  # whoever uses it goes over to it
                replace(held, realm=public).save(path)
        return jwt

    def streams_jwt(self, now_s: int, *, servers: int = 0, connections: int = 0) -> str:
        """The streams' account as a JWT, signed by the operator now; see `accounts`."""
        realm, servers = self.public.realm, servers or self.state.servers
        room = self.state.disk_bytes * servers  # each copy of a stream counts
        limits = AccountLimits(connections=connections, disk_bytes=room, memory_bytes=256 << 20)
        key = self.offline("streams", Kind.ACCOUNT).public
        claims = account_claims(key, f"{realm}-streams", limits, exports=exports_of(realm))
        return encode(claims, self.offline("operator", Kind.OPERATOR), now_s)

    def accounts(self, jwt: str, now_s: int, *, full: bool, servers: int = 0, connections: int = 0) -> str:
        """The text of ``accounts.conf``.

        Args:
            jwt: of the users' account.
            full: see `server_files.accounts`.
            servers: the number of servers whose storage the streams may use; by default all of the realm.
            connections: how many clients the streams' account accepts: none, except while its data is moved.
        """
        public, state = self.public, self.state
        operator = self.offline("operator", Kind.OPERATOR)
        system = account_claims(public.system_account, "SYS", AccountLimits(disk_bytes=0, memory_bytes=0))
        own = encode(
            operator_claims(public.operator, f"{public.realm}-operator", public.system_account), operator, state.made_s
        )
        jwts = {
            public.account: jwt,
            public.system_account: encode(system, operator, now_s),
            self.offline("streams", Kind.ACCOUNT).public: self.streams_jwt(
                now_s, servers=servers, connections=connections
            ),
        }
        return server_files.accounts(own, public.system_account, jwts, full=full)

    @contextmanager
    def _alone(self) -> Generator[None]:
        """Locks the folder for this process, and reads `state` anew."""
        with locked(self.folder / LOCK, f"the realm in {self.folder}", LOCK_S):
            self.state = read_state(self.folder)
            yield

    def sign_anew(self, now_s: int) -> str:
        """Writes the files that follow from the realm's state anew; returns the account's new JWT."""
        with self._alone():
            return self.write(self.state, now_s)

    def revoke(self, user: str, now_s: int, *others: str) -> str:
        """Revokes users' keys for good; returns the account's new JWT. An enroller that does not know of it can't let
        them in again."""
        for each in (user, *others):
            key_of(each, Kind.USER)
        with self._alone():
            revoked = {**self.state.revoked, **dict.fromkeys((user, *others), FOR_EVER_S)}
            return self.write(replace(self.state, revoked=revoked), now_s)

    def change(self, layout: Layout, now_s: int) -> str:
        """Replaces the realm's buckets, jobs and ledgers; returns the account's new JWT."""
        with self._alone():
            return self.write(replace(self.state, layout=layout), now_s)

    def take_over(self, claims: Mapping[str, Any], now_s: int) -> None:
        """Takes over revocations from the servers' account claims, as they may have been made with another copy of this
        folder. Raises `ConfigurationError` if this copy has missed a new signing key."""
        with self._alone():
            public, revoked = self.public, revocations(claims)
            known = {key for keys in public.roles.values() for key in keys} | {each.key for each in public.former}
            if claims["iat"] > public.issued_s and not {*signing_keys(claims)} <= known:
                raise ConfigurationError(
                    f"{self.folder} is an old copy: the servers know newer signing keys. Use the folder in which "
                    "agentbus realm rotate was run last"
                )
            merged = {user: max(at, self.state.revoked.get(user, 0)) for user, at in revoked.items()}
            if merged.keys() - self.state.revoked.keys():
                self.write(replace(self.state, revoked={**self.state.revoked, **merged}), now_s)

    def rotate(self, role: str, now_s: int, *, keep: bool = True) -> str:
        """Gives a role a new signing key; returns the account's new JWT.

        Args:
            keep: whether identities under the present key stay valid until they expire. If not, they are cut off, and
                nothing that any earlier key of the role has signed counts any more, not even for durable events.

        The realm's own identities in this folder, the enroller's and the joiner's, are valid for a year. They are
        written anew, so that they know the new key. They are signed by the previous key, which members know already, or
        by the new one if the previous one no longer counts.
        """
        with self._alone():
            return self._rotate(role, now_s, keep=keep)

    def _rotate(self, role: str, now_s: int, *, keep: bool) -> str:
        public = self.public
        if role not in public.roles:
            raise ConfigurationError(f"no role {role!r}: there is {', '.join(public.roles)}")
        self.offline("operator", Kind.OPERATOR)  # before anything is changed
        if keep and self.signing(role).public == public.roles[role][0]:  # or else an act was killed between the two
            self._enroll_own(role, now_s)
        fresh = KeyPair.create(Kind.ACCOUNT)
        keys = (fresh.public, *(public.roles[role][:1] if keep else ()))
        gone = [
            FormerIssuer(key=key, role=role, until_s=now_s + 1) for key in public.roles[role][1:]
        ]  # the second is over
        former = [*public.former, *gone] if keep else [each for each in public.former if each.role != role]
        former = [each for each in former if each.until_s > now_s - FORMER_S][-MAX_FORMER:]
        write_secret(self.enroller / "roles" / f"{role}.nk", fresh.reveal_seed() + "\n")
        changed = replace(public, roles={**public.roles, role: keys}, former=tuple(former))
        jwt = self.write(replace(self.state, public=changed), now_s)
        if not keep:
            self._enroll_own(role, now_s)
        return jwt

    def _own(self) -> dict[Path, Credentials]:
        """The realm's own identities. One that can't be read is left out, so that it stops no command."""
        found: dict[Path, Credentials] = {}
        for path in (self.joiner, self.enroller / ENROLLER):
            with suppress(ConfigurationError):
                found[path] = Credentials.load(path)
        return found

    def _enroll_own(self, role: str, now_s: int) -> None:
        """Enrolls the realm's own identities of that role anew."""
        for path, held in self._own().items():
            if held.enrolled.role == role:
                pair = held.pair if held.pair.public not in self.state.revoked else KeyPair.create()
                wanted = Wanted(key=pair.key, node=held.enrolled.node, role=role, names=held.enrolled.names)
                self.enroll(pair, wanted, now_s, JOINER_S).save(path)

    @property
    def certificate(self) -> str:
        """The servers' certificate, PEM. Raises `ConfigurationError`."""
        return read_secret(self.folder / "servers" / "tls" / "server.pem", "agentbus realm renew makes one")

    def renew(self, now_s: int, hosts: Sequence[str] = ()) -> datetime:
        """Makes a new key and certificate for the servers, by the same authority; returns the end of its validity.
        Running servers use it after they have read their configuration anew (`pushing.reload`).

        Args:
            now_s: seconds since 1970.
            hosts: the servers' names or addresses from now on, one each, or one for all; by default as before. The
                certificate includes the former ones, which enrolled nodes know until their renewal.
        """
        ca_key = read_secret(self.folder / "offline" / "ca.key", "bring offline/ back for this act")
        if hosts:
            self._move(hosts, now_s)
        names = list(dict.fromkeys([*hosts, *hosts_of(self.certificate)]))
        now = datetime.fromtimestamp(now_s, UTC)
        certificate, key = server_certificate(self.public.ca, ca_key, names, now)
        for name, text in (("server.key", key), ("server.pem", certificate)):
            write_secret(self.folder / "servers" / "tls" / name, text)
        return end_of(certificate)

    def _move(self, hosts: Sequence[str], now_s: int) -> None:
        """Changes the names by which members, and the servers of a cluster, reach the servers."""
        each = _hosts_of_servers(hosts, self.state.servers)
        with self._alone():
            urls = [f"tls://{_bracketed(host)}:{_port(url)}" for host, url in zip(each, self.public.urls, strict=True)]
            for number in range(1, self.state.servers + 1):
                path = self.server(number) / "server.conf"
                text = read_secret(path, "agentbus realm init makes one")
                write_secret(path, server_files.with_hosts(text, [*map(_bracketed, each)]))
            self.write(replace(self.state, public=replace(self.public, urls=tuple(urls))), now_s)

    def check_growth(self, servers: int, hosts: Sequence[str]) -> None:
        """Raises `ConfigurationError` if `grow` could not do this."""
        _hosts_of_servers(hosts or [host_of(self.public.urls[0])], servers)
        read_secret(self.folder / "offline" / "ca.key", "bring offline/ back for this act")
        hosts_of(self.certificate)

    def grow(self, servers: int, hosts: Sequence[str], now_s: int, *, listen: str = "") -> None:
        """Turns a single server into a cluster. `growing` has moved the streams' data before.

        Args:
            servers: how many.
            hosts: their names or addresses, one each, or one for all; by default that of the first.
            listen: the address to listen on; by default that of the first.
        """
        first, port = self.public.urls[0], int(_port(self.public.urls[0]))
        each = _hosts_of_servers(hosts or [host_of(first)], servers)
        ports = [port + number if each[number] == each[0] else port for number in range(servers)]
        text = read_secret(self.server() / "server.conf", "agentbus realm init makes one")
        routes = [f"{_bracketed(host)}:{at + 2000}" for host, at in zip(each, ports, strict=True)]
        for number, at in enumerate(ports):
            folder = self.server(number + 1)
            folder.mkdir(mode=0o700, exist_ok=True)
            member = server_files.in_cluster(
                text,
                name=f"{self.public.realm}-{number + 1}",
                port=at,
                cluster=self.public.realm,
                routes=routes,
                listen=listen,
            )
            write_secret(folder / "server.conf", member)
        urls = tuple(f"tls://{_bracketed(host)}:{at}" for host, at in zip(each, ports, strict=True))
        with self._alone():
            self.write(replace(self.state, servers=servers, public=replace(self.public, urls=urls)), now_s)
        self.renew(now_s, each)

    def streams_user(self, now_s: int) -> tuple[KeyPair, str]:
        """A user of the streams' account, for moving its data: its key, and its JWT."""
        pair = KeyPair.create()
        claims = system_user_claims(pair.public, "operator", now_s + MOVE_S)
        return pair, encode(claims, self.offline("streams", Kind.ACCOUNT), now_s)

    def system_user(self, now_s: int) -> tuple[KeyPair, str]:
        """A user of the system account, for one command: its key, and its JWT."""
        pair = KeyPair.create()
        claims = system_user_claims(pair.public, "operator", now_s + SYSTEM_S)
        return pair, encode(claims, self.offline("system", Kind.ACCOUNT), now_s)

    def enroll(self, pair: KeyPair, wanted: Wanted, now_s: int, valid_s: int) -> Credentials:
        """Enrolls a key by hand, with the role's signing key. The node's name belongs to this key from now on. An
        `agent` has its vote from the next voter set on. Raises `ConfigurationError`, also for an unknown role or job,
        and for a revoked key."""
        self.check(wanted)
        if (public := public_nkey(wanted.key, Kind.USER)) in self.state.revoked:
            raise ConfigurationError(f"{public} has been revoked: make another key")
        issued = issue_with_reentry(wanted, self.signing, self.public, now_s, valid_s)
        member = Member(
            key=wanted.key,
            node=wanted.node,
            role=wanted.role,
            issued_s=now_s,
            until_s=now_s + valid_s,
            votes_from_s=now_s if wanted.role in VOTERS else None,
            by_hand_s=now_s,
        )
        with open_books(self.enroller) as books:
            others = [each for each in books.members if each.key != member.key and each.node != member.node]
            if sum(each.until_s > now_s for each in others) >= MAX_SEATS:
                raise ConfigurationError(f"{MAX_SEATS} identities are enrolled: revoke one, or wait until one expires")
            for each in books.members:
                if each.node == member.node:  # its sponsor's quota goes on counting, by hand, too
                    books.follow(each.key, member.key)
            books.members = (*others, member)
        return Credentials(
            pair=pair,
            jwt=issued.jwt,
            enrolment=issued.enrolment,
            realm=self.public,
            epoch_set=books.signed,
            reentry=issued.reentry,
        )

    def check(self, wanted: Wanted) -> None:
        """Raises `ConfigurationError` for an unknown role or job."""
        self.signing(wanted.role)
        if missing := {*wanted.jobs} - {*self.state.layout.jobs}:
            raise ConfigurationError(
                f"realm {self.public.realm!r} has no job {min(missing)!r}: agentbus realm change --job adds one"
            )

    def add_token(self, key: bytes, token: Token) -> None:
        """Registers a one-time token, by the public half of its key. Raises `ConfigurationError`."""
        with open_books(self.enroller) as books:
            books.tokens = {**books.tokens, key: token}


def signing_key(enroller: Path, role: str) -> KeyPair:
    """A role's present signing key, in an enroller's folder. Raises `ConfigurationError`."""
    return KeyPair.load(enroller / "roles" / f"{role}.nk", Kind.ACCOUNT)


def create(
    folder: Path | str,
    layout: Layout,
    *,
    now_s: int,
    hosts: Sequence[str] = ("127.0.0.1",),
    port: int = 4222,
    ports: Sequence[int] = (),
    servers: int = 1,
    listen: str = "127.0.0.1",
    limits: ServerLimits | None = None,
    log: str = "",
    admission: Demands | None = None,
) -> RealmFolder:
    """Creates a realm.

    Args:
        folder: its path, which must not hold a realm yet.
        layout: its name, and its buckets, jobs and ledgers.
        now_s: seconds since 1970.
        hosts: the servers' names or addresses, one each, or one for all. They are in the certificate.
        port: of the first server; the others have the next ones where they share a host.
        ports: of each server, in place of `port`.
        servers: how many; more than 1 form a cluster.
        listen: the address that servers listen on.
        limits: of each server.
        log: the servers' log file, relative to their folder; empty for standard error.
        admission: the conditions for newcomers; by default the join key.

    Raises:
        ConfigurationError: there is a realm already, or a value is not valid.
    """
    folder = Path(folder)
    if (folder / REALM).exists():
        raise ConfigurationError(f"{folder} holds a realm already: it is not overwritten")
    if not 1 <= servers <= 9:
        raise ConfigurationError("a realm has 1 to 9 servers")
    each = _hosts_of_servers(hosts, servers)
    for name in ("", "offline", "servers", "servers/tls", "enroller", "enroller/roles"):
        (folder / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        (folder / name).chmod(0o700)
    ca = _keys(folder, layout.realm, hosts, now_s)
    operator, account, system = (
        KeyPair.load(folder / "offline" / f"{name}.nk", kind)
        for name, kind in (("operator", Kind.OPERATOR), ("account", Kind.ACCOUNT), ("system", Kind.ACCOUNT))
    )
    shared = len(hosts) == 1
    numbers = [*ports] or [port + number if shared else port for number in range(servers)]
    routes = [number + 2000 for number in numbers] if not ports else [*ports[servers:]] or [p + 2000 for p in ports]
    public = RealmFile(
        realm=layout.realm,
        operator=operator.public,
        account=account.public,
        system_account=system.public,
        roles={role: (signing_key(folder / "enroller", role).public,) for role in ROLES},
        urls=tuple(f"tls://{_bracketed(host)}:{at}" for host, at in zip(each, numbers, strict=False)),
        ca=ca,
    )
    limits = limits or ServerLimits()
    for number in range(servers):
        where = folder / "servers" / str(number + 1)
        where.mkdir(mode=0o700, exist_ok=True)
        text = server_files.server(
            name=f"{layout.realm}-{number + 1}",
            host=listen,
            port=numbers[number],
            limits=limits,
            cluster=layout.realm if servers > 1 else "",
            cluster_port=routes[number],
            routes=[f"{_bracketed(host)}:{at}" for host, at in zip(each, routes, strict=False)],
            log=log,
        )
        write_secret(where / "server.conf", text)
    state = RealmState(public=public, layout=layout, servers=servers, disk_bytes=limits.disk_bytes, made_s=now_s)
    write_secret(folder / REALM, json.dumps(state.as_json(), indent=1) + "\n")
    write_demands(folder / "enroller", admission or Demands())
    made = RealmFolder(folder)
    made.write(state, now_s)
    _identities(made, now_s)
    return made


def _keys(folder: Path, realm: str, hosts: Sequence[str], now_s: int) -> str:
    """Makes all keys and certificates; returns the authority's certificate."""
    offline = folder / "offline"
    write_secret(offline / "README", _README)
    KeyPair.create(Kind.OPERATOR).save(offline / "operator.nk")
    for name in ("account", "streams", "system"):
        KeyPair.create(Kind.ACCOUNT).save(offline / f"{name}.nk")
    for role in ROLES:
        KeyPair.create(Kind.ACCOUNT).save(folder / "enroller" / "roles" / f"{role}.nk")
    write_secret(folder / "enroller" / JOIN_KEY, secrets.token_urlsafe(32) + "\n")
    now = datetime.fromtimestamp(now_s, UTC)
    ca, ca_key = authority(realm, now)
    names = list(dict.fromkeys([*hosts, "localhost", "127.0.0.1"]))
    certificate, key = server_certificate(ca, ca_key, names, now)
    write_secret(offline / "ca.key", ca_key)
    for name, text in (("ca.pem", ca), ("server.pem", certificate), ("server.key", key)):
        write_secret(folder / "servers" / "tls" / name, text)
    return ca


def _identities(realm: RealmFolder, now_s: int) -> None:
    """Makes the enroller's identity, and the one that may only ask for an enrolment."""
    for role, path, names in (("joiner", realm.joiner, ()), ("enroller", realm.enroller / ENROLLER, ("enroller",))):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=role, role=role, names=names)
        realm.enroll(pair, wanted, now_s, min(JOINER_S, LONGEST_S)).save(path)


def _hosts_of_servers(hosts: Sequence[str], servers: int) -> list[str]:
    """The host of each server. Raises `ConfigurationError`."""
    if len(hosts) not in (1, servers):
        raise ConfigurationError(f"{len(hosts)} hosts for {servers} servers: name one for all, or one for each")
    for host in hosts:
        check_host(host)
    return [*hosts] * servers if len(hosts) == 1 else [*hosts]


def _port(url: str) -> str:
    return url.rpartition(":")[2]


def host_of(url: str) -> str:
    """The host of a server's URL, an address of version 6 without its brackets."""
    return url.removeprefix("tls://").rpartition(":")[0].strip("[]")


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
