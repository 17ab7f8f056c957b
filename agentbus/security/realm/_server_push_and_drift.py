"""Push the operator's changes to the running servers, and check whether a server runs with its current files.

The requests use the system account, and a new JWT or certificate takes effect at once.

A single server gets a JWT on the subject of its account, which works with every resolver. The servers store the JWT,
and the servers of a cluster pass it to each other.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from typing import Any

from ..._concurrency._tasks import OwnedTasks
from ...errors import ConfigurationError, NotConnected, ServerFailed, StorageFailed, Unauthorized
from ...runtime._command_connection import connecting
from ...transports._interface import Headers
from ...transports.nats._transport import Endpoint, NatsTransport
from .._nkeys import KeyPair, Kind
from .._server_trust import trusting_at
from . import _server_config as server_files
from ._account_jwts import SYSTEM_S, system_account_jwt
from ._certificates import end_of
from ._identity_issuer import OPERATOR_NODE, Wanted, issue
from ._jwt import decode
from ._machine_files import TAG, MachineFile, retired_pins
from ._operator_folder import RealmFolder
from ._server_folders import ServerFolders

QUIET_S = 2.0
"""Seconds without a further answer after which the missing servers count as stopped. Busy servers answer late."""


async def push(realm: RealmFolder, jwt: str, now_s: int, *, timeout_s: float = 5.0, streams: bool = False) -> list[str]:
    """Send the account's JWT, and return the names of the servers that accepted it.

    With `streams`, the JWT of the streams' account is sent first, because the users' account can import only subjects
    that are exported.

    Raises:
        NotConnected: No server is reachable, or none answered.
        Unauthorized: A server rejected the JWT.
    """
    full = realm.state.servers > 1
    accounts = {realm.offline("streams", Kind.ACCOUNT).public: realm.streams_jwt(now_s)} if streams else {}
    if streams and realm.state.former_sites:
        accounts[realm.public.system_account] = system_account_jwt(realm.state, realm.offline, now_s)
    accounts[realm.public.account] = jwt
    if not full:
        await _enter(realm, now_s, timeout_s)
    answers: list[dict[str, Any]] = []
    async with system_connection(realm, now_s, timeout_s) as transport:
        for account, claims in accounts.items():
            subject = "$SYS.REQ.CLAIMS.UPDATE" if full else f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.UPDATE"
            answers += await ask(
                transport, subject, claims.encode(), realm.state.servers, timeout_s, retired_servers(realm)
            )
        if realm.state.sites and not full:
            await _reconnect_uplinks(transport, realm.public.account, timeout_s)
    taken: list[str] = []
    for answer in answers:
        result: dict[str, Any] = answer.get("error") or answer.get("data") or {}
        if result.get("code") != 200:
            raise Unauthorized(f"a server rejected the account: {result.get('description', 'no reason given')}")
        taken.append(_name(answer))
    return sorted({name for name in taken if taken.count(name) == len(accounts)})


async def _reconnect_uplinks(transport: NatsTransport, account: str, timeout_s: float) -> None:
    """Make the sites dial a single server again, and wait for them. This restores the server's `domain_mappings`."""

    async def uplinks() -> list[tuple[str, int]]:
        (answer,) = await ask(transport, "$SYS.REQ.SERVER.PING.LEAFZ", b"", 1, timeout_s)
        leaves: list[dict[str, Any]] = answer.get("data", {}).get("leafs") or []
        return [(answer["server"]["id"], leaf["id"]) for leaf in leaves if leaf["account"] == account]

    before = await uplinks()
    for server, connection in before:
        await ask(transport, f"$SYS.REQ.SERVER.{server}.KICK", json.dumps({"cid": connection}).encode(), 1, timeout_s)
    with suppress(TimeoutError):  # A site that was just removed does not return.
        async with asyncio.timeout(timeout_s):
            while len({*await uplinks()} - {*before}) < len(before):  # noqa: ASYNC110
                await asyncio.sleep(0.1)


async def take_over(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> None:
    """Adopt the revocations that the servers know and this folder lacks. See `RealmFolder.take_over`.

    Raises:
        ConfigurationError: This folder is an outdated copy.
        NotConnected: No server is reachable, or none answered.
    """
    public = realm.public
    (found,) = await ask_servers(realm, [f"$SYS.REQ.ACCOUNT.{public.account}.INFO"], now_s, timeout_s)
    for jwt in {str(data["jwt"]) for data in found.values() if "jwt" in data}:
        claims = decode(jwt)
        if (claims["iss"], claims["sub"]) == (public.operator, public.account):
            realm.take_over(claims, now_s)


async def ask_servers(
    realm: RealmFolder, subjects: Sequence[str], now_s: int, timeout_s: float
) -> list[dict[str, dict[str, Any]]]:
    """Send each request of the system account to all servers. Returns the answers to each, by the server's name."""
    await _enter(realm, now_s, timeout_s)
    async with system_connection(realm, now_s, timeout_s) as transport, OwnedTasks() as tasks:
        requests = [
            ask(transport, each, b"", realm.state.servers, timeout_s, retired_servers(realm)) for each in subjects
        ]
        answers = await asyncio.gather(*(tasks.spawn(each, "ask the servers", expected=Exception) for each in requests))
    return [{_name(answer): answer.get("data") or {} for answer in each} for each in answers]


def missing_servers(realm: RealmFolder, updated_servers: Sequence[str]) -> list[str]:
    """The names of the realm's servers that did not answer."""
    names = map(realm.state.server_name, realm.state.server_urls)
    return [name for name in names if name not in updated_servers]


async def reload(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> list[str]:
    """Make the servers reload their configuration and certificates, and return the names of those that did.

    The account's JWT is sent too, because the servers' own files may be older. No client is disconnected.

    Raises:
        NotConnected: No server is reachable, or none answered.
        ServerFailed: A server could not reload.
        Unauthorized: As in `push`.
    """
    done: list[str] = []
    async with system_connection(realm, now_s, timeout_s) as transport:
        servers = await ask(transport, "$SYS.REQ.SERVER.PING", b"", realm.state.servers, timeout_s)
        for server in servers:
            subject = f"$SYS.REQ.SERVER.{server['server']['id']}.RELOAD"
            for answer in await ask(transport, subject, b"", 1, timeout_s):
                if error := answer.get("error"):
                    why = str(error.get("description", "no reason given"))[:200]
                    raise ServerFailed(f"server {_name(answer)} could not reload its configuration: {why}. Restart it.")
                done.append(_name(answer))
    await push(realm, realm.account_jwt(now_s), now_s, timeout_s=timeout_s, streams=True)
    return sorted(done)


async def delete_data(realm: RealmFolder, streams: Sequence[str], now_s: int, *, timeout_s: float = 5.0) -> None:
    """Delete streams with their data. A missing stream is not an error.

    Raises:
        NotConnected: No server is reachable, or none answered.
        StorageFailed: A stream could not be deleted.
    """
    async with connect_as(realm, "operator", now_s, timeout_s) as transport:
        for stream in streams:
            (answer,) = await ask(transport, f"$JS.API.STREAM.DELETE.{stream}", b"", 1, timeout_s)
            error: dict[str, Any] = answer.get("error") or {}
            if error and error.get("code") != 404:
                raise StorageFailed(f"stream {stream!r} could not be deleted: {error.get('description')}")


async def _enter(realm: RealmFolder, now_s: int, timeout_s: float) -> None:
    """Connect to the realm's account once, so that the server loads it.

    Until the first connection, a server that holds accounts in memory confirms a new JWT but forgets it, and no server
    reports the account.
    """
    with suppress(ConfigurationError, Unauthorized):
        async with connect_as(realm, "joiner", now_s, timeout_s):
            pass


@asynccontextmanager
async def connect_as(
    realm: RealmFolder, role: str, now_s: int, timeout_s: float, url: str = ""
) -> AsyncGenerator[NatsTransport]:
    """Connect to the realm's account with a short-lived user of a role. The node's name is `OPERATOR_NODE`."""
    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node=OPERATOR_NODE, role=role)
    user = issue(wanted, realm.signing(role), realm.public, now_s, SYSTEM_S).jwt
    async with _link(realm, pair, user, timeout_s, f"{realm.public.realm}.in.{OPERATOR_NODE}.own", url) as transport:
        yield transport


@asynccontextmanager
async def system_connection(
    realm: RealmFolder, now_s: int, timeout_s: float, inbox: str = "", url: str = ""
) -> AsyncGenerator[NatsTransport]:
    """A connection of the system account. Raises `NotConnected`, `Unauthorized`."""
    pair, user = realm.system_user(now_s)
    async with _link(realm, pair, user, timeout_s, inbox, url) as transport:
        yield transport


@asynccontextmanager
async def _link(
    realm: RealmFolder, pair: KeyPair, user: str, timeout_s: float, inbox: str = "", url: str = ""
) -> AsyncGenerator[NatsTransport]:
    """Connect to the realm's servers, or to `url`, which may be a site. Raises `NotConnected`, `Unauthorized`."""
    public = realm.public
    tls = trusting_at(public, url or realm.url, servers_only=not url, retired=retired_pins(realm.folder, realm.state))
    url = url or realm.url or public.url

    async def endpoint() -> Endpoint:
        return Endpoint(url=url, jwt=user, sign=pair.sign, tls=tls, tls_first=public.tls_first)

    transport = NatsTransport(url, name="operator", tls=tls, inbox_prefix=inbox, resolve=endpoint)
    try:
        async with connecting(transport, realm.url, anonymous=False):
            await transport.connect(timeout_s=timeout_s)
    except Unauthorized as error:  # The server does not report why, and there is no identity to enroll again.
        raise Unauthorized(
            f"the server refused the temporary credentials that were created from {realm.folder}. They expire after "
            f"{SYSTEM_S // 60} minutes, so check that this computer's clock agrees with the server's clock. If it "
            "does, use the newest copy of the realm's folder, and run agentbus realm push."
        ) from error
    try:
        yield transport
    finally:
        await transport.close()


def retired_servers(realm: RealmFolder) -> list[str]:
    """Return the names of the retired servers, which answer until they are stopped."""
    return [realm.state.server_name(number) for number, url in enumerate(realm.public.urls, 1) if not url]


def _name(answer: Mapping[str, Any]) -> str:
    return str(answer.get("server", {}).get("name", ""))


async def ask(
    transport: NatsTransport,
    subject: str,
    body: bytes,
    expected: int,
    timeout_s: float,
    uncounted: Collection[str] = (),
) -> list[dict[str, Any]]:
    """Send a request, and collect up to `expected` replies. Raises `NotConnected` if no server answers.

    Replies of the servers in `uncounted` are collected, but do not count towards `expected`.
    """
    answers: list[dict[str, Any]] = []
    news = asyncio.Event()

    def receive(_subject: str, body: bytes, _reply: str, headers: Headers | None) -> None:
        if body:
            answers.append(json.loads(body))
        news.set()

    reply = f"{transport.inbox}.{secrets.token_hex(4)}"  # A late answer must not count for the next request.
    listening = transport.subscribe(reply, receive)
    transport.send(subject, body, reply)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    try:
        while sum(_name(answer) not in uncounted for answer in answers) < expected:
            news.clear()
            async with asyncio.timeout_at(min(deadline, loop.time() + QUIET_S) if answers else deadline):
                await news.wait()
    except TimeoutError:
        pass  # The servers that answered pass the change on to the others.
    finally:
        listening.unsubscribe()
    if not answers:
        raise NotConnected(
            f"no server answered within {timeout_s:g} s. Check that {transport.url} belongs to this realm."
        )
    return answers


def settings_drift(realm: RealmFolder, server: str, running: Mapping[str, Any]) -> tuple[str, str] | None:
    """If a server's files have changed since the server read them, return the difference and the remedy."""
    number = server.rpartition("-")[2]
    if not number.isdecimal() or not 1 <= int(number) <= len(realm.public.urls):
        return None  # An administrator has added or renamed this server.
    if int(number) not in realm.state.server_urls:
        return f"Server {server} was retired, but is still running.", "Stop it."
    if tags := {tag for tag in running.get("tags", ()) if tag.startswith(TAG)}:
        file = realm.folder / realm.state.machine_files[int(number)]
        if not tags <= {*server_files.tags_of(MachineFile.load(file).settings)}:
            return f"Server {server} runs an outdated machine file.", f"Copy {file} to its machine again."
        return None
    changed = server_files.differing_limits(ServerFolders(realm.folder / "servers").config(int(number)), running)
    until = running.get("tls_cert_not_after")
    if until and datetime.fromisoformat(until) != end_of(realm.certificate):
        changed.append("certificate")
    if changed:
        problem = f"Server {server} runs with settings that differ from its files: {', '.join(changed)}."
        return problem, f"Restart it with the present files of {realm.folder / 'servers'}."
    return None
