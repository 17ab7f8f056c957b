"""A request through the gateway, and through a Starlette application that calls the same agent."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

from agentbus import Node
from agentbus.errors import AgentBusError
from harness.nats_server import free_port

from .._harness.broker import nats_server
from .._sides.library import PATH, Book
from .timings import Timing, cpu_of, medians

WORKLOADS: dict[str, tuple[dict[str, object], int, int]] = {
    "a small body": ({}, 1, 300),
    "a small body, 64 at once": ({}, 64, 10),
    "1,536 floats": ({"values": [number / 7 for number in range(1536)]}, 1, 100),
    "10,000 rows": ({"rows": [{"name": f"n{number}", "score": 0.5} for number in range(10_000)]}, 1, 3),
}
"""The further fields of the body, the number of connections, and the requests on each connection in one round."""


@asynccontextmanager
async def _started(*words: object) -> AsyncGenerator[int]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", *map(str, words), stdout=asyncio.subprocess.DEVNULL
    )
    try:
        yield process.pid
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def _post(port: int, body: bytes, count: int) -> None:
    """An HTTP library would cost more than the servers do."""
    head = f"POST {PATH} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/json\r\n"
    request = f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for _ in range(count):
        writer.write(request)
        length = re.search(rb"content-length: (\d+)", await reader.readuntil(b"\r\n\r\n"))
        assert length is not None
        reply = await reader.readexactly(int(length[1]))
        assert reply.startswith(b'{"title":"Momo"'), reply
    writer.close()


async def _round(port: int, pids: tuple[int, int], body: bytes, connections: int, count: int) -> Timing:
    cpu_s, start_s = cpu_of(*pids), time.perf_counter()
    await asyncio.gather(*(_post(port, body, count) for _ in range(connections)))
    requests = connections * count
    return Timing((time.perf_counter() - start_s) / requests, (cpu_of(*pids) - cpu_s) / requests)


async def _wait_until_ready(url: str, *ports: int) -> None:
    async with Node(url) as node, asyncio.timeout(90):
        while True:
            with suppress(OSError, AgentBusError):
                await node.request(Book(title="Momo"), Book, to="library")
                for port in ports:
                    await _post(port, b"", 0)
                return
            await asyncio.sleep(0.2)


async def gateway_times(rounds: int) -> dict[str, list[Timing]]:
    """Return the timings of one request through the gateway and through Starlette, for each workload."""
    ours, theirs, results = free_port(), free_port(), dict[str, list[Timing]]()
    async with AsyncExitStack() as stack:
        url, start = await stack.enter_async_context(nats_server()), stack.enter_async_context
        agent = await start(_started("bench._sides.library", url))
        servers = {
            ours: await start(_started("agentbus", "gateway", "library", "--url", url, "--port", ours)),
            theirs: await start(_started("bench._sides.library", url, theirs)),
        }
        await _wait_until_ready(url, ours, theirs)
        for what, (fields, connections, count) in WORKLOADS.items():
            body = json.dumps({"title": "Momo", **fields}).encode()
            sides = [partial(_round, port, (pid, agent), body, connections, count) for port, pid in servers.items()]
            results[what] = await medians(sides, rounds)
    return results
