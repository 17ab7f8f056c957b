"""Loopback relays that carry the routes between the servers of a cluster, and can hold their traffic.

A test cannot drop packets without root, so each server reaches each other server through a relay of its own. The
port on which a connection arrives thus identifies both ends, even if the route uses TLS. While a direction is held,
its bytes wait and arrive later, which is how TCP behaves when packets are dropped for a while.

Servers also open routes to addresses that they learn from each other. Such a route would bypass the relays, so every
server advertises an address that refuses connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import permutations
from typing import Any

_HOST = "127.0.0.1"
_CHUNK_BYTES = 1 << 16


class RouteRelays:
    """One relay for each ordered pair of servers. The relays run on the caller's event loop.

    Args:
        route_ports: The port on which each server accepts routes.
    """

    def __init__(self, route_ports: Sequence[int]) -> None:
        self._route_ports = tuple(route_ports)
        self._listeners: dict[tuple[int, int], asyncio.Server] = {}
        self._passing: dict[tuple[int, int], asyncio.Event] = {}
        self._connections: set[asyncio.Task[None]] = set()
        self._dead_end = socket.socket()

    async def start(self) -> None:
        """Begin to accept connections, with no direction held."""
        self._dead_end.bind((_HOST, 0))  # bound without listening, so no other program can get the port
        for pair in permutations(range(len(self._route_ports)), 2):
            self._passing[pair] = asyncio.Event()
            self._listeners[pair] = await asyncio.start_server(partial(self._accept, *pair), _HOST, 0)
        self.release()

    async def stop(self) -> None:
        """Close all ports and connections."""
        self._dead_end.close()
        for listener in self._listeners.values():
            listener.close()
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def settings(self, index: int, login: str = "") -> dict[str, Any]:
        """Return the entries of a server's ``cluster`` block that lead its routes through the relays.

        Args:
            login: ``USER:PASSWORD@``, if the routes need a password.
        """
        ports = [relay.sockets[0].getsockname()[1] for (source, _), relay in self._listeners.items() if source == index]
        return {
            "routes": [f"nats-route://{login}{_HOST}:{port}" for port in ports],
            "advertise": f"{_HOST}:{self._dead_end.getsockname()[1]}",
        }

    def hold(self, directions: Iterable[tuple[int, int]]) -> None:
        """Hold the traffic of each ``(sender, receiver)`` pair, in addition to the pairs that are held already."""
        for direction in directions:
            self._passing[direction].clear()

    def release(self) -> None:
        """Let all traffic pass, beginning with the bytes that were held."""
        for passing in self._passing.values():
            passing.set()

    def _accept(self, source: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not self._listeners[source, target].is_serving():
            writer.transport.abort()
            return
        task = asyncio.create_task(self._relay(source, target, reader, writer), name=f"route {source} to {target}")
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(lambda _: writer.transport.abort())

    async def _relay(
        self, source: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        outward, back = self._passing[source, target], self._passing[target, source]
        await outward.wait()
        try:
            far_reader, far_writer = await asyncio.open_connection(_HOST, self._route_ports[target])
        except OSError:
            await back.wait()  # the refusal is traffic too
            return
        try:
            await asyncio.gather(_pipe(reader, far_writer, outward), _pipe(far_reader, writer, back))
        finally:
            far_writer.transport.abort()


async def _pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, passing: asyncio.Event) -> None:
    """Copy one direction of a connection. The end of the connection is held like its bytes."""
    with contextlib.suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            await passing.wait()
            writer.write(data)
            await writer.drain()
    await passing.wait()
    writer.close()
