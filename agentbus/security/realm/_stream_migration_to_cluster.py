"""Migrate the streams of a single server into a cluster. The server would otherwise delete them when it joins.

During the migration, all servers run on this machine on loopback: the single server on its data, and the cluster's
servers on new folders. JetStream snapshots move each stream with its sequence numbers, times and consumers. The old
data remains as ``jetstream.before``.

Reference: NATS documentation, "JetStream wire API", snapshot and restore.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import shutil
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from errno import EADDRINUSE
from pathlib import Path
from typing import Any

from ...errors import ConfigurationError, NotConnected, ServerFailed, StorageFailed
from ...transports._interface import NO_RESPONDERS, Headers
from ...transports.embedded._guardian_launcher import find_server
from ...transports.embedded._server_guardian import free_port, listen_once
from ...transports.nats._transport import Endpoint, NatsTransport
from .._credentials import read_secret, write_secret
from .._nkeys import KeyPair
from ._operator_folder import RealmFolder
from ._server_config import MAX_SERVERS, listens
from ._server_process import end_with_parent
from ._state_file import read_state

LOOPBACK = "127.0.0.1"
CHUNK = 128 * 1024
READY_S = 60.0
"""Seconds to wait for the servers to start, and for a stream to have all its replicas."""
ANSWER_S = 30.0
AGAIN_S = 0.05
"""Seconds after which an unanswered message is sent again."""
DATA, NEW, BEFORE = "jetstream", "jetstream.new", "jetstream.before"


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationPlan:
    """The servers, folders and credentials of a migration.

    Attributes:
        accounts: Two versions of ``accounts.conf``, for the single server and for the cluster, in which the streams'
            account accepts users.
        user: The key pair and JWT of a user of that account.
        names: The names of the cluster's servers. The first server has the data.
        folders: The folders of these servers.
        realm: The cluster's name.
        disk_bytes: The disk space that each server may use.
    """

    accounts: tuple[str, str]
    user: tuple[KeyPair, str]
    names: Sequence[str]
    folders: Sequence[Path]
    realm: str
    disk_bytes: int


def put_back(folders: Sequence[Path]) -> None:
    """Roll back an interrupted migration by restoring the old data and removing the new data.

    Raises `ConfigurationError` if a server may have run on the migrated data since.
    """
    first = folders[0]
    if (first / BEFORE).exists():
        if (first / DATA).exists():
            raise ConfigurationError(
                f"{first / DATA} was moved into a cluster before, and the command was killed then. If no server has "
                f"run since, replace it by {first / BEFORE}, and try again; or else move {BEFORE} away"
            )
        (first / BEFORE).rename(first / DATA)
    for folder in folders:
        shutil.rmtree(folder / NEW, ignore_errors=True)
    for folder in folders[1:]:
        shutil.rmtree(folder / DATA, ignore_errors=True)


async def move_data(move: MigrationPlan) -> list[str]:
    """Fills the cluster's new folders, and puts them in place; returns the names of the streams.

    Raises:
        ServerFailed: A server did not start. The message holds the end of its output.
        StorageFailed: A stream could not be moved. Nothing has changed.
    """
    first = move.folders[0]
    put_back(move.folders)
    for folder in move.folders:
        folder.mkdir(mode=0o700, exist_ok=True)
    if not (first / DATA).exists():
        return []  # The server has never run.
    try:
        streams = await _moved(move)
    except BaseException:
        for folder in move.folders:
            shutil.rmtree(folder / NEW, ignore_errors=True)
        raise
    # Move the old data away first. If the command is killed here, `put_back` finds that data and restores it.
    (first / DATA).rename(first / BEFORE)
    for folder in move.folders:
        (folder / NEW).rename(folder / DATA)
    return streams


async def _moved(move: MigrationPlan) -> list[str]:
    routes = [free_port(LOOPBACK, 0) for _ in move.names]
    word = secrets.token_urlsafe(16)
    together = {
        "name": move.realm,
        "host": LOOPBACK,
        "authorization": {"user": "move", "password": word, "timeout": 5},
        "routes": [f"nats-route://move:{word}@{LOOPBACK}:{port}" for port in routes],
    }
    async with AsyncExitStack() as stack:
        old = await stack.enter_async_context(_served(move, 0, DATA, {}))
        clustered = [
            await stack.enter_async_context(_served(move, number, NEW, {"cluster": {**together, "port": port}}))
            for number, port in enumerate(routes)
        ]
        source = await stack.enter_async_context(_connected(old, move))
        target = await stack.enter_async_context(_connected(clustered[0], move))
        await _ready(source)
        await _ready(target)
        names: list[str] = []
        while True:
            told = await _asked(source, "$JS.API.STREAM.NAMES", {"offset": len(names)})
            names += told.get("streams") or []
            if len(names) >= told["total"]:
                break
        for name in names:
            await _move_stream(source, target, name, min(3, len(move.names)))
        for name in names:  # Wait only now, because the servers replicate while other streams are moved.
            await _until_copied(target, name)
        return names


@asynccontextmanager
async def _served(move: MigrationPlan, number: int, data: str, more: Mapping[str, Any]) -> AsyncGenerator[str]:
    """Run a temporary server on a folder's data, and yield its URL."""
    folder, port = move.folders[number], free_port(LOOPBACK, 0)
    settings = {
        "server_name": move.names[number],
        "host": LOOPBACK,
        "port": port,
        "jetstream": {"store_dir": f"./{data}", "max_file_store": move.disk_bytes},
        **more,
    }
    # The single server and the cluster need different accounts.
    text = move.accounts[bool(more)] + "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items())
    stem = f"moving-{data}"
    write_secret(folder / f"{stem}.conf", text)
    binary = await asyncio.to_thread(find_server)
    with (folder / f"{stem}.out").open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            binary, "-c", f"{stem}.conf", cwd=folder, stdout=output, stderr=output, preexec_fn=end_with_parent
        )
    try:
        yield f"nats://{LOOPBACK}:{port}"
        if process.returncode is not None:
            raise ServerFailed(f"a server has ended: {(folder / f'{stem}.out').read_text('utf-8', 'replace')[-1000:]}")
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
        for suffix in ("conf", "out"):
            (folder / f"{stem}.{suffix}").unlink(missing_ok=True)


@asynccontextmanager
async def _connected(url: str, move: MigrationPlan) -> AsyncGenerator[NatsTransport]:
    pair, jwt = move.user

    async def endpoint() -> Endpoint:
        return Endpoint(url=url, jwt=jwt, sign=pair.sign)

    transport = NatsTransport(url, name="move", resolve=endpoint)
    await transport.connect(timeout_s=READY_S)
    try:
        yield transport
    finally:
        await transport.close()


async def _ready(transport: NatsTransport) -> None:
    """Waits until JetStream answers."""
    deadline = asyncio.get_running_loop().time() + READY_S
    while True:
        try:
            await _asked(transport, "$JS.API.INFO", {}, timeout_s=1.0)
            return
        except (StorageFailed, NotConnected):
            if asyncio.get_running_loop().time() >= deadline:
                raise
            await asyncio.sleep(0.2)


async def _move_stream(source: NatsTransport, target: NatsTransport, name: str, copies: int) -> None:
    chunks: asyncio.Queue[tuple[bytes, str, Headers]] = asyncio.Queue()

    def receive(_subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        chunks.put_nowait((body, reply, headers or {}))

    inbox = f"{source.inbox}.snapshot.{secrets.token_hex(8)}"
    listening = source.subscribe(inbox, receive)
    try:
        wanted = {"deliver_subject": inbox, "chunk_size": CHUNK}
        told = await _asked(source, f"$JS.API.STREAM.SNAPSHOT.{name}", wanted)
        config = {**told["config"], "num_replicas": copies}
        restoring = {"config": config, "state": told["state"]}
        to = (await _asked(target, f"$JS.API.STREAM.RESTORE.{name}", restoring))["deliver_subject"]
        while True:
            async with asyncio.timeout(ANSWER_S):
                body, reply, headers = await chunks.get()
            if "Status" in headers:  # A status has an empty body like the last chunk, but reports a failure.
                why = f"{headers['Status']} {headers.get('Description', '')}".strip()
                raise StorageFailed(f"stream {name!r} could not be moved, because its server gave up: {why}")
            await _asked(target, to, body)
            if reply:
                source.send(reply, b"")
            if not body:
                return
    except TimeoutError:
        raise StorageFailed(f"stream {name!r} could not be moved: its server has stopped sending") from None
    finally:
        listening.unsubscribe()


async def _until_copied(transport: NatsTransport, name: str) -> None:
    """Waits until each server has its copy."""
    deadline = asyncio.get_running_loop().time() + READY_S
    while True:
        told = await _asked(transport, f"$JS.API.STREAM.INFO.{name}", {})
        cluster: dict[str, Any] = told.get("cluster") or {}
        replicas: list[dict[str, Any]] = cluster.get("replicas") or []
        if cluster.get("leader") and all(each.get("current") and not each.get("lag") for each in replicas):
            return
        if asyncio.get_running_loop().time() >= deadline:
            raise StorageFailed(f"stream {name!r}: not all servers have their copy after {READY_S:g} s")
        await asyncio.sleep(0.2)


async def _asked(
    transport: NatsTransport, subject: str, request: Mapping[str, Any] | bytes, *, timeout_s: float = ANSWER_S
) -> dict[str, Any]:
    """Send a request and return the parsed reply, which may be empty. Raises `StorageFailed`.

    The request is repeated while there are no responders, because a subscription takes a moment to reach the other
    servers of a cluster.
    """
    answers: asyncio.Queue[tuple[bytes, bool]] = asyncio.Queue()

    def receive(_subject: str, body: bytes, _reply: str, headers: Headers | None) -> None:
        answers.put_nowait((body, not body and (headers or {}).get("Status") == NO_RESPONDERS["Status"]))

    # A unique inbox keeps a late reply from being mistaken for the next reply.
    inbox = f"{transport.inbox}.move.{secrets.token_hex(8)}"
    listening = transport.subscribe(inbox, receive)
    try:
        async with asyncio.timeout(timeout_s):
            while True:
                transport.send(subject, request if isinstance(request, bytes) else json.dumps(request).encode(), inbox)
                body, unheard = await answers.get()
                if not unheard:
                    break
                await asyncio.sleep(AGAIN_S)
    except TimeoutError:
        raise StorageFailed(f"{subject}: no answer within {timeout_s:g} s") from None
    finally:
        listening.unsubscribe()
    if body.startswith(b"-ERR"):  # The server could not store a chunk of the stream.
        raise StorageFailed(f"{subject}: {body.decode('utf-8', 'replace')}")
    told: dict[str, Any] = json.loads(body or b"{}")
    if error := told.get("error"):
        raise StorageFailed(f"{subject}: {error.get('description')}")
    return told


async def grow(realm: RealmFolder, servers: int, hosts: Sequence[str], now_s: int, *, listen: str = "") -> list[str]:
    """Turns a single server, which must be stopped, into a cluster; returns the names of its streams.

    Args:
        servers: The number of servers, usually 3.
        hosts, listen: As in `RealmFolder.grow`.

    Raises:
        ConfigurationError: It is a cluster already, or its server still runs.
        ServerFailed, StorageFailed: As `move_data`. The realm is unchanged.
    """
    if realm.state.servers > 1:
        raise ConfigurationError(
            f"the realm has {realm.state.servers} servers. Only a single server can become a cluster."
        )
    if not 2 <= servers <= MAX_SERVERS:
        raise ConfigurationError("a cluster has 2 to 9 servers, and 3 are recommended")
    realm.check_growth(servers, hosts)  # Fail before any data is moved.
    path = realm.server() / "server.conf"
    text = read_secret(path, "create one with agentbus realm init")
    host, port = listens(text)
    try:
        listen_once(host, port)
    except OSError as error:
        if error.errno == EADDRINUSE:
            where = realm.public.urls[0]
            raise ConfigurationError(
                f"a server still runs at {where}: stop it first, because its data will be moved"
            ) from None
    move = MigrationPlan(
        accounts=(
            realm.accounts(realm.account_jwt(now_s), now_s, full=False, connections=-1),
            realm.accounts(realm.account_jwt(now_s), now_s, full=False, connections=-1, servers=servers),
        ),
        user=realm.streams_user(now_s),
        names=[f"{realm.public.realm}-{number + 1}" for number in range(servers)],
        folders=[realm.server(number + 1).absolute() for number in range(servers)],
        realm=realm.public.realm,
        disk_bytes=realm.state.disk_bytes,
    )
    streams = await move_data(move)
    try:
        realm.grow(servers, hosts, now_s, listen=listen)
    except BaseException:
        if read_state(realm.folder).servers == 1:  # No server has run on the migrated data.
            write_secret(path, text)
            if (move.folders[0] / BEFORE).exists():
                shutil.rmtree(move.folders[0] / DATA, ignore_errors=True)
            put_back(move.folders)
        raise
    return streams
