"""The shaped line carries every byte in order, and never faster than its rate and delay allow."""

from __future__ import annotations

import asyncio
import time
from contextlib import closing
from random import Random

import pytest

from harness.shaped_line import ShapedLine


@pytest.mark.parametrize(("size", "minimum_s"), [(1, 0.05), (100_000, 0.35)])
async def test_connections_share_the_line_in_both_directions(size: int, minimum_s: float) -> None:
    data = Random(1).randbytes(size)

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            writer.write(await reader.readexactly(size))

    async def exchange(port: int) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(data)
            reply = await reader.readexactly(size)
            ends_s.append(time.monotonic())
            return reply + await reader.read()

    ends_s: list[float] = []
    async with (
        await asyncio.start_server(echo, "127.0.0.1", 0) as server,
        ShapedLine(server.sockets[0].getsockname()[1], mbit_per_s=8) as line,
    ):
        start_s = time.monotonic()
        assert await asyncio.gather(exchange(line.port), exchange(line.port)) == [data, data]
    assert max(ends_s) - start_s > 0.9 * minimum_s
    assert line.up.bytes == line.down.bytes == 2 * size
