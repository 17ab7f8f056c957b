"""A loopback relay that behaves like a slow line. It limits the rate, adds a delay, and loses nothing.

The relay's buffers are small, so data that the line cannot carry yet waits at the sender, as on a real line.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from agentbus.testing._tcp_relays import HOST, TcpRelays

CHUNK_BYTES = 8192
SEGMENT_BYTES = 1400
"""The segment size of a real network. With loopback's 64 kB, the sender's kernel would buffer megabytes."""
SLACK_S = 0.1
"""How far the relay reads ahead of the line, so that a busy event loop does not leave the line idle."""


class Direction:
    """One direction of a line, which all connections share.

    Attributes:
        bytes_per_s: The rate, which may be changed at any time.
        bytes: The number of bytes that have entered the line.
        passing: Clear this event to hold the traffic.
    """

    def __init__(self, bytes_per_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self.bytes = 0
        self.passing = asyncio.Event()
        self.passing.set()
        self._free_s = 0.0

    def transmit(self, size: int, now: float) -> float:
        """Queue `size` bytes, and return the time at which the last of them has been sent."""
        self.bytes += size
        self._free_s = max(self._free_s, now) + size / self.bytes_per_s
        return self._free_s


class ShapedLine(TcpRelays):
    """A line to the loopback port `target`, which is open during an ``async with`` block.

    Attributes:
        port: The port to which clients connect.
        up, down: The directions to and from the target.
    """

    def __init__(self, target: int, *, mbit_per_s: float, round_trip_s: float = 0.05) -> None:
        super().__init__()
        self._target = target
        self._delay_s = round_trip_s / 2
        self.port = 0
        self.up = Direction(mbit_per_s * 1e6 / 8)
        self.down = Direction(mbit_per_s * 1e6 / 8)
        self._buffer_bytes = max(2 * CHUNK_BYTES, int(self.up.bytes_per_s * SLACK_S / 2))

    async def __aenter__(self) -> Self:
        self.port = await self.listen(self._target, self.up.passing, self.down.passing)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _serve(self, accept: Callable[[asyncio.StreamReader, asyncio.StreamWriter], None]) -> asyncio.Server:
        listener = _narrow_socket(self._buffer_bytes)
        listener.bind((HOST, 0))
        return await asyncio.start_server(accept, sock=listener, limit=self._buffer_bytes // 2)

    async def _connect(self, target: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        far = _narrow_socket(self._buffer_bytes)
        try:
            await asyncio.get_running_loop().sock_connect(far, (HOST, target))
        except BaseException:
            far.close()
            raise
        return await asyncio.open_connection(sock=far, limit=self._buffer_bytes // 2)

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, passing: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        direction = self.up if passing is self.up.passing else self.down
        in_transit: deque[bytes] = deque()  # Timers with equal times may fire in any order.

        def arrive() -> None:
            data = in_transit.popleft()
            if not writer.is_closing():
                writer.write(data)

        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                await passing.wait()
                self.bytes += len(data)
                sent_s = direction.transmit(len(data), loop.time())
                in_transit.append(data)
                loop.call_at(sent_s + self._delay_s, arrive)
                if (ahead_s := sent_s - loop.time()) > SLACK_S:
                    await asyncio.sleep(ahead_s - SLACK_S)
                await writer.drain()
        await passing.wait()
        await asyncio.sleep(2 * SLACK_S + self._delay_s)
        writer.close()


def _narrow_socket(buffer_bytes: int) -> socket.socket:
    narrow = socket.socket()
    narrow.setblocking(False)
    narrow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
    narrow.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    narrow.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return narrow
