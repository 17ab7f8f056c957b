"""A hub and its sites as real nats-servers on loopback, set up by `agentbus site`. Each uplink runs through a proxy.

async with SiteNetwork(folder, ["north"]) as network:
    async with network.node("north", "till", agents=[...]) as node:
        network.uplinks["north"].cut()
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import time
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self

from agentbus import Node
from agentbus._inspection._uplinks import reaches
from agentbus.cli._main import parse
from agentbus.messaging._sites._site_server_config import server_name
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import RealmFolder, Wanted
from agentbus.testing._nats_cluster import free_ports
from agentbus.testing._tcp_relays import close_listener
from agentbus.transports.embedded._guardian_launcher import find_server
from agentbus.transports.embedded._server_guardian import die_with_parent
from agentbus.transports.nats._local_passwords import password_file
from agentbus.transports.nats._transport import NatsTransport

from .waiting import poll_until

HOST = "127.0.0.1"
PATIENCE_S = 120.0


class PatientNode(Node):
    """A node that waits longer for its connection, because many servers may be starting at the same time."""

    async def __aenter__(self) -> Self:
        await self.start(timeout_s=PATIENCE_S)
        return self


class Uplink:
    """A TCP proxy between a site and the hub."""

    def __init__(self, port: int, hub_port: int) -> None:
        self.port, self._hub_port = port, hub_port
        self._refusing = False
        self._flowing = asyncio.Event()
        self._flowing.set()
        self._writers: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def open(self) -> None:
        self._server = await asyncio.start_server(self._join, HOST, self.port)

    async def close(self) -> None:
        await close_listener(self._server)
        self.cut()
        await asyncio.gather(*self._tasks)
        await self._server.wait_closed()

    def cut(self) -> None:
        """Reset the open connections, and each new one."""
        self._refusing = True
        self._flowing.set()
        for writer in self._writers:
            writer.transport.abort()

    def silence(self) -> None:
        """Keep all connections open, but carry nothing."""
        self._flowing.clear()

    def restore(self) -> None:
        self._refusing = False
        self._flowing.set()

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        writers = [writer]
        try:
            with contextlib.suppress(OSError):
                if not self._refusing:
                    far_reader, far_writer = await asyncio.open_connection(HOST, self._hub_port)
                    writers.append(far_writer)
                    self._writers.update(writers)
                    if self._refusing:  # The uplink was cut meanwhile.
                        return
                    await asyncio.gather(self._pipe(reader, far_writer), self._pipe(far_reader, writer))
        finally:
            for each in writers:
                each.transport.abort()
            self._writers.difference_update(writers)
            self._tasks.discard(task)

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                await self._flowing.wait()
                writer.write(data)
                await writer.drain()
        await self._flowing.wait()
        writer.transport.abort()


class SiteNetwork:
    """Runs the hub, the sites and, with `secure`, an enroller at the hub.

    Args:
        folder: An empty folder.
        sites: The names of the sites that start with the hub.
        secure: Whether the realm has identities.
        realm_options: More arguments for `agentbus realm init`.
    """

    def __init__(
        self,
        folder: Path | str,
        sites: Sequence[str] = ("north",),
        *,
        secure: bool = False,
        realm: str = "default",
        realm_options: Sequence[str] = (),
    ) -> None:
        self.folder, self.secure, self.realm = Path(folder), secure, realm
        self.uplinks: dict[str, Uplink] = {}
        self._first_sites, self._realm_options = sites, realm_options
        hub_port, self.leaf_port = free_ports(2)
        self._ports = {"hub": hub_port}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(lambda: [self.kill(place) for place in [*self._processes]])
            stack.callback(self._forget_passwords)
            await stack.enter_async_context(self._stack)
            await self._start_hub()
            for site in self._first_sites:
                await self.add(site)
                await self.start(site)
            for site in self._first_sites:
                await self.linked(site)
            self._outer = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._outer.aclose()

    def _forget_passwords(self) -> None:
        """Remove the files that `agentbus site` has written outside the folder."""
        for place, port in self._ports.items():
            with contextlib.suppress(OSError):
                password_file(server_name(place), port).unlink()

    async def _start_hub(self) -> None:
        init = ["site", "init", self.folder, "--hub", f"{HOST}:{self.leaf_port}"]
        port = ["--port", self._ports["hub"]]
        if self.secure:
            await self.command("realm", "init", self.folder, "--name", self.realm, *port, *self._realm_options)
        await self.command(*init, *(() if self.secure else (*port, "--realm", self.realm)))
        await self.start("hub")
        if self.secure:
            self.enroller = await self._stack.enter_async_context(self.new_enroller())

    def new_enroller(self) -> Node:
        """Return a node with the hub's enroller, which has not been started."""
        identity = Identity.load(self.folder / "enroller" / "enroller.id")
        return PatientNode(identity=identity, agents={"enroller": Enroller(self.folder / "enroller")})

    async def command(self, *words: object) -> None:
        """Run an agentbus command in a thread. Its errors are raised."""
        execute, arguments = parse([str(word) for word in words])
        assert await asyncio.to_thread(execute, arguments) == 0

    async def add(self, site: str, *options: object) -> None:
        """Run `agentbus site add`, with a proxy as the site's uplink. The site's server is not started."""
        if site not in self.uplinks:
            self._ports[site], port = free_ports(2)
            self.uplinks[site] = Uplink(port, self.leaf_port)
            await self.uplinks[site].open()
            self._stack.push_async_callback(self.uplinks[site].close)
        own = ("--port", self._ports[site], "--hub", f"{HOST}:{self.uplinks[site].port}")
        await self.command("site", "add", self.folder, site, *own, *options)

    def home(self, place: str) -> Path:
        """Return the folder of a server. `place` is "hub" or the name of a site."""
        if place != "hub":
            return self.folder / "sites" / place
        return self.folder / "servers" / "1" if self.secure else self.folder / "hub"

    def url(self, place: str) -> str:
        """Return the URL of a server. Without identities, it contains the password."""
        if self.secure:
            return f"tls://{HOST}:{self._ports[place]}"
        return (self.home(place) / "url").read_text().strip()

    def log(self, place: str) -> str:
        return (self.home(place) / "server.log").read_text()

    async def start(self, place: str) -> None:
        """Start a server, and wait until it is ready."""
        with (self.home(place) / "server.log").open("wb") as log:
            process = self._processes[place] = subprocess.Popen(  # noqa: ASYNC220
                [find_server(), "-c", "server.conf"],
                cwd=self.home(place),
                stdout=log,
                stderr=log,
                preexec_fn=partial(die_with_parent, os.getpid()),  # noqa: PLW1509
            )
        await poll_until(lambda: "Server is ready" in self.log(place) or process.poll() is not None)
        assert process.poll() is None, self.log(place)

    def kill(self, place: str) -> None:
        process = self._processes.pop(place)
        process.kill()
        process.wait()

    def identity(
        self,
        name: str,
        *,
        role: str = "agent",
        valid_s: int = 3600,
        jobs: Sequence[str] = (),
        names: Sequence[str] = ("*",),
    ) -> Identity:
        """Enroll a node by hand, and return its identity. The file is ``NAME.id`` in the folder."""
        pair, path = KeyPair.create(), self.folder / f"{name}.id"
        wanted = Wanted(key=pair.key, node=name, role=role, names=tuple(names), jobs=tuple(jobs))
        RealmFolder(self.folder).enroll(pair, wanted, int(time.time()), valid_s).save(path)
        return Identity.load(path)

    def node(self, place: str, name: str, **options: Any) -> Node:
        """Return a node for that place, which has not been started."""
        if self.secure:
            return PatientNode(self.url(place), identity=self.identity(name), **options)
        return PatientNode(self.url(place), realm=self.realm, name=name, **options)

    @contextlib.asynccontextmanager
    async def connection(self, place: str) -> AsyncGenerator[NatsTransport]:
        """Connect to a place, as an operator if the realm has identities."""
        if self.secure:
            transport = self.identity(f"operator-{place}", role="operator").connection(self.url(place))
        else:
            transport = NatsTransport(self.url(place), name="test")
        await transport.connect(timeout_s=PATIENCE_S)
        try:
            yield transport
        finally:
            await transport.close()

    async def linked(self, site: str, *, up: bool = True) -> None:
        """Wait until both ends see the site's uplink as up, or as down."""

        async def reached(transport: NatsTransport, domain: str) -> bool:
            return await reaches(transport, self.realm, domain) == up

        for place, other in (("hub", site), (site, "hub")):
            async with self.connection(place) as transport:
                await poll_until(partial(reached, transport, other))
