"""A JetStream cluster of real nats-servers on loopback, whose servers can be killed, restarted and cut off.

It is meant for tests, benchmarks and demos with failing brokers. Each server keeps its own client port and store across
restarts. Clients and routes need passwords, which are generated for each cluster. No server outlives `stop` or, on
Linux, the process that started it.

Reference: https://docs.nats.io/running-a-nats-service/configuration/clustering/jetstream_clustering
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
import shutil
import socket
import tempfile
from collections.abc import AsyncGenerator, Collection, Mapping
from itertools import combinations, product
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from .._concurrency._process import ChildProcess
from .._support._file_operations import replace_file
from ..errors import AgentBusError, ConfigurationError, ServerFailed
from ..transports.embedded._guardian_launcher import find_server
from ..transports.embedded._server_guardian import file_tail
from ..transports.embedded._server_launcher import launch_server, until_listening
from ._route_relays import RouteRelays

POLL_S = 0.02
"""Seconds between two checks of whether a server responds."""
ASK_S = 1.0
"""The timeout of one JetStream request, in seconds."""
ROUTES_S = 10.0
"""The longest wait for the routes, in seconds. A partition or a frozen server can prevent a route."""
_HOST = "127.0.0.1"
_IN_USE = 10058
"""JetStream's error code for a stream name that is already used with other settings."""


class Cluster:
    """Several nats-servers that form one broker. Use it as an async context manager to start and stop them.

    Args:
        servers: The number of servers. A single server runs without clustering.
        folder: The folder for configurations, logs and stores. By default, a temporary folder is created and removed.
        settings: Additional settings for each server, such as ``{"max_payload": 65536}``.
        partitions: Enables `partition`. Traffic between the servers then passes through the current event loop, so it
            is slower, and stops while the loop is blocked.
    """

    _probe = ("cluster-probe", "cluster-probe")  # the name and subject of the stream that tests for a quorum

    def __init__(
        self,
        servers: int = 3,
        *,
        folder: Path | None = None,
        settings: Mapping[str, Any] | None = None,
        partitions: bool = False,
    ) -> None:
        self._own_folder = folder is None
        self._folder = (folder or Path(tempfile.mkdtemp(prefix="agentbus-cluster-"))).absolute()
        self._settings = dict(settings or {})
        self._password = secrets.token_urlsafe(24)
        self._route_password = secrets.token_urlsafe(24)
        ports = free_ports(2 * servers)
        self._ports, self._route_ports = ports[:servers], ports[servers:]
        self._processes: dict[int, ChildProcess] = {}
        self._partitions = partitions
        self._relays: RouteRelays | None = None

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    def __len__(self) -> int:
        return len(self._ports)

    @property
    def url(self) -> str:
        """The URL for a `Node` or a transport. It lists all servers with their credentials."""
        return ",".join(self.url_of(index) for index in range(len(self)))

    def url_of(self, index: int) -> str:
        """Return the URL of one server, with credentials."""
        return f"nats://agentbus:{self._password}@{_HOST}:{self._ports[index]}"

    @property
    def running(self) -> tuple[int, ...]:
        """The indexes of the servers that have been started and not killed."""
        return tuple(sorted(self._processes))

    async def start(self, *, timeout_s: float = 20.0) -> None:
        """Start all stopped servers, and wait until a stream with a replica on each server can be created.

        The call then waits for up to ten more seconds until messages pass between all servers.

        Raises:
            ServerFailed: The cluster was not ready in time. The message contains the end of a server's log.
        """
        if self._partitions and self._relays is None:
            self._relays = RouteRelays(self._route_ports)
            await self._relays.start()
        try:
            async with asyncio.timeout(timeout_s):
                for index in range(len(self)):
                    if index not in self._processes:
                        self._launch(index)
                for index in range(len(self)):
                    await self._answers(index)
                await self._agree()
        except TimeoutError:
            raise ServerFailed(f"the cluster was not ready within {timeout_s:g} s; {self._log_tail(0)}") from None
        await self._wait_for_routes()

    def kill(self, index: int) -> None:
        """Kill one server with SIGKILL, and keep its store. This does nothing if the server is not running."""
        process = self._processes.pop(index, None)
        if process is not None:
            process.kill(block=True)

    async def restart(self, index: int, *, timeout_s: float = 20.0) -> None:
        """Start one server with its previous port and store, and wait until it responds.

        A running server is killed first. The server then catches up in the background. Raises `ServerFailed`.
        """
        self.kill(index)
        try:
            async with asyncio.timeout(timeout_s):
                self._launch(index)
                await self._answers(index)
        except TimeoutError:
            raise ServerFailed(f"server {index} is not up within {timeout_s:g} s; {self._log_tail(index)}") from None

    def freeze(self, index: int) -> None:
        """Pause one server with SIGSTOP. Its connections stay open, but it does not respond."""
        self._processes[index].freeze()

    def thaw(self, index: int) -> None:
        """Resume a frozen server."""
        self._processes[index].thaw()

    def partition(self, first: Collection[int], second: Collection[int], *, one_way: bool = False) -> None:
        """Silently hold back the traffic between two groups of servers, in addition to earlier partitions.

        Clients still reach every server. A server that is in neither group still reaches both groups.

        Args:
            one_way: Hold back only the traffic that the first group sends to the second group.

        Raises:
            ConfigurationError: The cluster does not run with ``partitions=True``, or the groups are invalid.
        """
        relays = self._running_relays()
        if not first or not second or set(first) & set(second) or not {*first, *second} <= set(range(len(self))):
            raise ConfigurationError(
                f"{list(first)} and {list(second)} are not two separate groups of servers. "
                f"Give each group at least one index from 0 to {len(self) - 1}, and use no index in both."
            )
        relays.hold(product(first, second))
        if not one_way:
            relays.hold(product(second, first))

    def heal(self) -> None:
        """End all partitions. Traffic that was held back arrives late, and the servers reconnect in the background.

        Raises:
            ConfigurationError: The cluster does not run with ``partitions=True``.
        """
        self._running_relays().release()

    async def elect(self, stream: str, index: int, *, timeout_s: float = 20.0) -> None:
        """Make a server the leader of a stream. The server must hold a replica of the stream.

        Raises:
            ServerFailed: The server did not become the leader in time.
        """
        name, why = self._name(index), "no answer"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    reply = await self._asked(index, f"STREAM.INFO.{stream}", {})
                    if "error" not in reply:
                        if len(self) == 1 or reply.get("cluster", {}).get("leader") == name:
                            return
                        wish = {"placement": {"preferred": name}}
                        reply = await self._asked(index, f"STREAM.LEADER.STEPDOWN.{stream}", wish)
                    why = str(reply.get("error", {}).get("description", "another server leads it"))
                    await asyncio.sleep(5 * POLL_S)
        raise ServerFailed(f"server {index} did not become the leader of stream {stream} within {timeout_s:g} s: {why}")

    async def leader(self, stream: str, *, timeout_s: float = 10.0) -> int:
        """Return the index of a stream's leader. Raises `ServerFailed` if no leader is found in time."""
        why = "no server runs"
        names = {self._name(index): index for index in range(len(self))}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    for index in self.running:
                        reply = await self._asked(index, f"STREAM.INFO.{stream}", {})
                        name = str(reply.get("cluster", {}).get("leader", "") if len(self) > 1 else self._name(0))
                        leader = names.get(name)
                        if "error" not in reply and leader in self._processes:
                            return leader
                        why = str(reply.get("error", {}).get("description", "it has no leader"))
                    await asyncio.sleep(POLL_S)
        raise ServerFailed(f"the leader of stream {stream} is not known within {timeout_s:g} s: {why}")

    async def stop(self) -> None:
        """Kill all servers, and remove the folder if it is temporary."""
        for index in self.running:
            self.kill(index)
        if self._relays is not None:
            relays, self._relays = self._relays, None
            await relays.stop()
        if self._own_folder:
            await asyncio.to_thread(shutil.rmtree, self._folder, ignore_errors=True)

    # Internals.

    def _running_relays(self) -> RouteRelays:
        if self._relays is None:
            raise ConfigurationError(
                "this cluster has no relays between its servers. Create it with partitions=True, and start it first."
            )
        return self._relays

    def _name(self, index: int) -> str:
        return f"server-{index}"

    def _home(self, index: int) -> Path:
        """Return the working folder of a server, which contains its configuration."""
        return self._folder / self._name(index)

    def _furnish(self, index: int) -> str:
        """Write a server's configuration, and return the name of the file."""
        folder = self._home(index)
        folder.mkdir(parents=True, exist_ok=True)
        config = folder / "server.conf"
        replace_file(config, self._config(index, folder).encode(), sync=False)
        return config.name

    def _launch(self, index: int) -> None:
        binary, config = find_server(), self._furnish(index)
        self._processes[index] = launch_server(binary, self._home(index), config, "server.log", stop_s=0, append=True)

    def _config(self, index: int, folder: Path) -> str:
        settings: dict[str, Any] = {
            "listen": f"{_HOST}:{self._ports[index]}",
            "server_name": self._name(index),
            "authorization": {"user": "agentbus", "password": self._password},
            "jetstream": {},
            **self._settings,
        }
        if isinstance(settings["jetstream"], Mapping):
            storage = {"store_dir": str(folder / "jetstream"), "max_mem": 256 << 20, "max_file": 8 << 30}
            settings["jetstream"] = {**storage, **settings["jetstream"]}
        if len(self) > 1:
            login = f"route:{self._route_password}"
            settings["cluster"] = {
                "name": "agentbus",
                "listen": f"{_HOST}:{self._route_ports[index]}",
                "authorization": {"user": "route", "password": self._route_password},
                "routes": [
                    f"nats://{login}@{_HOST}:{port}" for port in self._route_ports if port != self._route_ports[index]
                ],
                **(self._relays.settings(index, f"{login}@") if self._relays else {}),
            }
        return json.dumps(settings, indent=2)

    async def _answers(self, index: int) -> None:
        """Wait until the server accepts connections, and relaunch it if it exits first."""
        while not await until_listening(self._processes[index], self._home(index)):
            await asyncio.sleep(5 * POLL_S)
            self._launch(index)  # another program may have held the port for a moment

    async def _agree(self) -> None:
        """Wait for a quorum, by creating and deleting a stream with a replica on each server."""
        name, subject = self._probe
        probe = {"name": name, "subjects": [subject], "storage": "memory", "num_replicas": min(len(self), 5)}
        while error := (await self._asked(0, f"STREAM.CREATE.{name}", probe)).get("error"):
            if error.get("err_code") == _IN_USE:
                return  # the stream already existed, so it must not be deleted
            await asyncio.sleep(5 * POLL_S)
        await self._asked(0, f"STREAM.DELETE.{name}", {})

    async def _wait_for_routes(self) -> None:
        """Wait until clients of any two servers reach each other. A new cluster can have a quorum seconds earlier."""

        async def wait_for_route(source: int, target: int) -> None:
            while not await self._has_route(source, target):  # noqa: ASYNC110 - a server does not announce its routes
                await asyncio.sleep(POLL_S)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ROUTES_S):
                await asyncio.gather(*(wait_for_route(*pair) for pair in combinations(range(len(self)), 2)))

    async def _has_route(self, source: int, target: int) -> bool:
        try:
            async with asyncio.timeout(ASK_S):
                await self._send_across(source, target)
        except OSError, EOFError, TimeoutError, AgentBusError:
            return False
        return True

    async def _send_across(self, source: int, target: int) -> None:
        """Publish a message on one server repeatedly, until a client of the other server receives it."""
        subject = b"_INBOX.cluster-probe.%d.%d" % (source, target)
        async with (
            _connect(self._ports[source], self._password) as (_, publisher),
            _connect(self._ports[target], self._password) as (received, subscriber),
        ):
            subscriber.write(b"SUB %b 1\r\n" % subject)
            while True:
                publisher.write(b"PUB %b 0\r\n\r\n" % subject)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await received.readuntil(b"MSG ")
                        return

    async def _asked(self, index: int, call: str, request: Mapping[str, Any]) -> dict[str, Any]:
        """Call the JetStream API through one server. If there is no reply, the result has an ``error``."""
        try:
            async with asyncio.timeout(ASK_S):
                return await _ask(self._ports[index], self._password, f"$JS.API.{call}", json.dumps(request).encode())
        except (OSError, EOFError, TimeoutError) as error:
            return {"error": {"description": str(error) or "no answer"}}

    def _log_tail(self, index: int) -> str:
        log = self._home(index) / "server.log"
        text = file_tail(log) if log.exists() else "it was not started"
        return f"the log of server {index} ends:\n{text}"


@contextlib.asynccontextmanager
async def _connect(port: int, password: str) -> AsyncGenerator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a client connection to one particular server."""
    reader, writer = await asyncio.open_connection(_HOST, port)
    try:
        await reader.readline()
        login = {"user": "agentbus", "pass": password, "verbose": False, "headers": True, "no_responders": True}
        writer.write(b"CONNECT %b\r\n" % json.dumps(login).encode())
        yield reader, writer
    finally:
        writer.transport.abort()


async def _ask(port: int, password: str, subject: str, body: bytes) -> dict[str, Any]:
    """Send one request on a new connection, so that it goes through this particular server."""
    async with _connect(port, password) as (reader, writer):
        writer.write(b"SUB answer 1\r\n")
        writer.write(b"PUB %b answer %d\r\n%b\r\n" % (subject.encode(), len(body), body))
        while line := await reader.readline():
            if line.startswith(b"MSG "):
                answer: dict[str, Any] = json.loads(await reader.readexactly(int(line.split()[-1])))
                return answer
            if line.startswith(b"HMSG "):
                break
        return {"error": {"description": "JetStream is not up yet"}}


def free_ports(number: int) -> list[int]:
    """Return distinct free loopback ports. For a minute, Linux does not assign them to other programs."""
    return [_reserved_port() for _ in range(number)]


def _reserved_port() -> int:
    """Reserve a port by leaving a connection in TIME_WAIT. Servers can still bind it, with ``SO_REUSEADDR``."""
    with socket.create_server((_HOST, 0)) as listener, socket.create_connection(listener.getsockname()):
        listener.accept()[0].close()  # the side that closes first enters TIME_WAIT
        return int(listener.getsockname()[1])
