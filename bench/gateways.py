"""The gateway compared with the MCP SDK, and with 500 streaming clients. Run it on Linux: python -m bench.gateways

The CPU time covers the servers: the two processes of the gateway and the agent, or the SDK's own server.

The broker is left out. A chunk costs about as much as with the SDK alone, but a whole tool call costs clearly more.

The 500 clients stream four times over plain HTTP, the chat API and two versions of MCP. The gateway's memory should not
grow from round to round, and the turns must end soon after the clients leave.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from mcp import Client
from mcp.server.mcpserver import Context as McpContext
from mcp.server.mcpserver import MCPServer

from agentbus import Agent, Context, Node, rpc, run
from agentbus.conversations import Ask, Part, tool

BROKER = "embedded://"
PARTS = CLIENTS = 500
ROUNDS = 4


class Stall(Agent):
    """Streams as many words as it is asked for. `hold` sends one word and waits, and `open` counts such turns."""

    reads_history = False
    held = 0

    @tool
    async def price(self, item: str) -> str:
        """Finds the price of an item."""
        return f"a {item} costs 200"

    @rpc(Ask, Part, concurrency=1024)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        if ask.text == "open":
            yield Part(text=str(self.held))
        elif ask.text == "hold":
            self.held += 1
            try:
                yield Part(text="holding")
                await asyncio.Event().wait()
            finally:
                self.held -= 1
        else:
            for number in range(int(ask.text)):
                yield Part(text=f"w{number} ")


def serve_alone(port: int) -> None:
    async def price(item: str) -> str:
        return f"a {item} costs 200"

    async def ask_stall(text: str, ctx: McpContext[Any, Any]) -> str:
        words = [f"w{number} " for number in range(int(text))]
        for number, word in enumerate(words):
            await ctx.report_progress(number + 1, message=word)
        return "".join(words)

    server: MCPServer[Any] = MCPServer("alone", log_level="ERROR")
    server.add_tool(price)
    server.add_tool(ask_stall)
    server.run("streamable-http", host="127.0.0.1", port=port, stateless_http=True)


@asynccontextmanager
async def started(*words: object, cwd: Path | None = None) -> AsyncGenerator[int]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", *map(str, words), stdout=asyncio.subprocess.DEVNULL, cwd=cwd
    )
    try:
        yield process.pid
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


def cpu_s(pids: list[int]) -> float:
    threads = [thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()]
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def megabytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


async def open_turns(node: Node) -> int:
    async with node.stream(Ask(text="open"), Part, to="stall") as answer:
        return int((await anext(answer)).text)


async def wait_until_ready(node: Node, *ports: int) -> None:
    async with asyncio.timeout(90):
        while True:
            with suppress(Exception):
                for port in ports:
                    socket.create_connection(("127.0.0.1", port)).close()
                await open_turns(node)
                return
            await asyncio.sleep(0.2)


async def compare(
    sides: list[tuple[Client, list[int]]], name: str, arguments: dict[str, str], calls: int
) -> list[float]:
    """Return the servers' CPU seconds for one call on each side. The sides take turns, after a round to warm up."""

    async def progress(progress: float, total: float | None, message: str | None) -> None:
        pass

    spent = [0.0] * len(sides)
    for number in range(ROUNDS + 1):
        for side, (client, pids) in enumerate(sides):
            before = cpu_s(pids)
            for _ in range(calls):
                assert not (await client.call_tool(name, arguments, progress_callback=progress)).is_error
            spent[side] += (cpu_s(pids) - before) / calls / ROUNDS if number else 0.0
    return spent


def requests() -> dict[str, tuple[str, dict[str, str], dict[str, Any]]]:
    call = {"name": "ask_stall", "arguments": {"text": "hold"}, "_meta": {"progressToken": 1}}
    meta: dict[str, Any] = {
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "io.modelcontextprotocol/clientCapabilities": {},
    }
    modern = {**call, "_meta": {"progressToken": 1, **meta}}
    named = {"MCP-Protocol-Version": "2026-07-28", "Mcp-Method": "tools/call", "Mcp-Name": "ask_stall"}
    envelope = {"jsonrpc": "2.0", "id": 1, "method": "tools/call"}
    chat = {"model": "stall", "stream": True, "messages": [{"role": "user", "content": "hold"}]}
    return {
        "plain HTTP": ("/agents/stall/chat", {}, {"text": "hold"}),
        "chat API": ("/v1/chat/completions", {}, chat),
        "MCP 2026-07-28": ("/mcp", named, {**envelope, "params": modern}),
        "MCP 2025-11-25": ("/mcp", {"MCP-Protocol-Version": "2025-11-25"}, {**envelope, "params": call}),
    }


async def crowd(node: Node, port: int, pid: int, protocol: str) -> tuple[float, float]:
    """Return the gateway's memory while all clients stream, and the seconds until the last turn ends after they go."""
    path, headers, body = requests()[protocol]
    data, accept = json.dumps(body), "application/json, text/event-stream"
    fields = {"Host": "localhost", "Content-Type": "application/json", "Accept": accept, "Content-Length": len(data)}
    head = "".join(f"{name}: {value}\r\n" for name, value in (fields | headers).items())

    async def connect() -> asyncio.StreamWriter:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(f"POST {path} HTTP/1.1\r\n{head}\r\n{data}".encode())
        await reader.readuntil(b"holding")
        return writer

    await asyncio.sleep(0.5)  # The previous round ends first.
    async with asyncio.timeout(60):
        writers = await asyncio.gather(*(connect() for _ in range(CLIENTS)))
        if (count := await open_turns(node)) != CLIENTS:
            print(f"  {protocol}: MISSED, {count} turns are open instead of {CLIENTS}")
        size, left_at = megabytes(pid), time.monotonic()
        for writer in writers:
            writer.close()
        while await open_turns(node):  # noqa: ASYNC110 - the agent is in another process
            await asyncio.sleep(0.02)
    return size, time.monotonic() - left_at


async def main() -> None:
    port, other = free_port(), free_port()
    async with (
        Node(BROKER) as node,
        started("bench.gateways", "agent") as agent,
        started("bench.gateways", "alone", other) as alone,
        started("agentbus", "gateway", "stall", "--url", BROKER, "--port", port) as gateway,
    ):
        await wait_until_ready(node, port, other)
        async with Client(f"http://127.0.0.1:{other}/mcp") as theirs, Client(f"http://127.0.0.1:{port}/mcp") as ours:
            sides = [(theirs, [alone]), (ours, [gateway, agent])]
            for what, name, arguments, calls, count, bar in (
                (f"each of {PARTS} chunks", "ask_stall", {"text": str(PARTS)}, 1, PARTS, 2.0),
                ("one tool call", "price", {"item": "boat"}, 40, 1, 2.5),
            ):
                sdk, bus = (each / count * 1e6 for each in await compare(sides, name, arguments, calls))
                print(f"MCP, {what}: {bus:.0f} us, the SDK alone {sdk:.0f} us: {bus / sdk:.2f}x (bar: {bar:g}x)")
        before = megabytes(gateway)
        print(f"{CLIENTS} streams, starting from {before:.0f} MB (bars: 80 MB more, no growth, 2 s)")
        for protocol in requests():
            rounds = [await crowd(node, port, gateway, protocol) for _ in range(ROUNDS)]
            more = ", ".join(f"{size - before:.0f}" for size, _ in rounds)
            print(f"  {protocol}: {more} MB more; turns end within {max(end_s for _, end_s in rounds):.2f} s")


if __name__ == "__main__":
    if sys.argv[1:2] == ["agent"]:
        logging.basicConfig(level=logging.WARNING)
        run(Stall(), url=sys.argv[2] if sys.argv[2:] else BROKER)
    elif sys.argv[1:2] == ["alone"]:
        serve_alone(int(sys.argv[2]))
    else:
        with tempfile.TemporaryDirectory() as home:
            os.environ["AGENTBUS_HOME"] = home
            asyncio.run(main())
