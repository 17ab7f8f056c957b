"""Migrate the streams of a single server into a cluster. The server would otherwise delete them when it joins.

During the migration, all servers run on this machine on loopback: the single server on its data, and the cluster's
servers on new folders. JetStream snapshots move each stream with its sequence numbers, times and consumers. The old
data remains as ``jetstream.before``.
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

from ..._concurrency._process import ChildProcess
from ..._support._file_operations import sync_path, sync_tree
from ...errors import ConfigurationError, NotConnected, ServerFailed
from ...messaging._sites._config_syntax import parse_config
from ...transports.embedded._guardian_launcher import find_server
from ...transports.embedded._server_guardian import file_tail, free_port, listen_once
from ...transports.embedded._server_launcher import launch_server, until_listening
from ...transports.nats._snapshots import READY_S, call, list_streams, restore_snapshot, snapshot, until_replicated
from ...transports.nats._transport import Endpoint, NatsTransport
from .._credentials import read_secret, write_secret
from .._nkeys import KeyPair
from ._operator_folder import RealmFolder
from ._server_config import MAX_SERVERS, listens
from ._state_file import read_state

LOOPBACK = "127.0.0.1"
STOP_S = 10.0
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
        for folder in move.folders:  # The temporary servers do not flush their writes.
            await asyncio.to_thread(sync_tree, folder / NEW)
    except BaseException:
        for folder in move.folders:
            shutil.rmtree(folder / NEW, ignore_errors=True)
        raise
    # Move the old data away first. If the command is killed here, `put_back` finds that data and restores it.
    (first / DATA).rename(first / BEFORE)
    for folder in move.folders:
        (folder / NEW).rename(folder / DATA)
        sync_path(folder)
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
    clustered = [(number, NEW, {"cluster": {**together, "port": port}}) for number, port in enumerate(routes)]
    async with (
        _served(move, [(0, DATA, {}), *clustered]) as urls,
        _connected(urls[0], move) as source,
        _connected(urls[1], move) as target,
    ):
        names = [stream["config"]["name"] for stream in await list_streams(source)]
        await call(target, "STREAM.NAMES")  # Wait until the cluster has a leader.
        for name in names:
            await _move_stream(source, target, name, min(3, len(move.names)))
        for name in names:  # Wait only now, because the servers replicate while other streams are moved.
            await until_replicated(target, name)
        return names


@asynccontextmanager
async def _served(
    move: MigrationPlan, servers: Sequence[tuple[int, str, Mapping[str, Any]]]
) -> AsyncGenerator[list[str]]:
    """Run temporary servers, and yield their URLs. Each server has a number, a data folder and further settings."""
    binary = await asyncio.to_thread(find_server)
    ports = [free_port(LOOPBACK, 0) for _ in servers]
    outputs: dict[ChildProcess, Path] = {}
    # All servers get SIGTERM before the first one is awaited, so that their grace periods do not add up.
    async with AsyncExitStack() as stack, AsyncExitStack() as signals:
        for (number, data, more), port in zip(servers, ports, strict=True):
            folder, config, output = move.folders[number], f"moving-{data}.conf", f"moving-{data}.out"
            for name in (config, output):
                stack.callback((folder / name).unlink, missing_ok=True)
            write_secret(folder / config, _config(move, number, data, port, more))
            process = await stack.enter_async_context(launch_server(binary, folder, config, output, stop_s=STOP_S))
            signals.callback(process.terminate)
            outputs[process] = folder / output
            try:
                async with asyncio.timeout(READY_S):
                    if not await until_listening(process, folder):
                        raise ServerFailed(f"a server has ended: {file_tail(folder / output)}")
            except TimeoutError:
                raise NotConnected(f"a server is not up after {READY_S:g} s: {file_tail(folder / output)}") from None
        yield [f"nats://{LOOPBACK}:{port}" for port in ports]
        for process, path in outputs.items():
            if not process.running:
                raise ServerFailed(f"a server has ended: {file_tail(path)}")


def _config(move: MigrationPlan, number: int, data: str, port: int, more: Mapping[str, Any]) -> str:
    settings = {
        "server_name": move.names[number],
        "host": LOOPBACK,
        "port": port,
        "jetstream": {"store_dir": f"./{data}", "max_file_store": move.disk_bytes},
        **more,
    }
    # The single server and the cluster need different accounts.
    return move.accounts[bool(more)] + "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items())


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


async def _move_stream(source: NatsTransport, target: NatsTransport, name: str, copies: int) -> None:
    async with snapshot(source, name) as (config, state, chunks):
        await restore_snapshot(target, {**config, "num_replicas": copies}, state, chunks)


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
            f"the realm has {realm.state.servers} servers. Only a single server can become a cluster. "
            "Use --add-server or --remove-server."
        )
    if not 2 <= servers <= MAX_SERVERS:
        raise ConfigurationError("a cluster has 2 to 9 servers, and 3 are recommended")
    realm.check_growth(servers, hosts)  # Fail before any data is moved.
    path = realm.server() / "server.conf"
    text = read_secret(path, "restore it from a backup")
    host, port = listens(parse_config(text, path))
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
