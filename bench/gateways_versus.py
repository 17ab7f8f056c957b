"""Compares the gateway with an earlier version, on Linux: python -m bench.gateways_versus VERSION [--rounds N]

Three pairs of a gateway and an agent run the workloads of `bench.gateways` in alternation: the commit, this checkout,
and the commit again. The difference between the two copies of the commit shows the noise.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from mcp import Client
from openai import AsyncOpenAI

from agentbus import Node

from ._harness.broker import nats_server
from ._harness.checkout import extract
from .gateways import CLIENTS, PARTS, cpu_s, crowd, free_port, megabytes, requests, started, wait_until_ready

ROOT = Path(__file__).parent.parent


@dataclass(frozen=True, slots=True)
class Side:
    node: Node
    port: int
    gateway: int
    agent: int
    mcp: Client
    chat: AsyncOpenAI


@asynccontextmanager
async def side(checkout: Path) -> AsyncGenerator[Side]:
    port = free_port()
    async with (
        nats_server() as url,
        Node(url) as node,
        started("bench.gateways", "agent", url, cwd=checkout) as agent,
        started("agentbus", "gateway", "stall", "--url", url, "--port", port, cwd=checkout) as gateway,
    ):
        await wait_until_ready(node, port)
        base = f"http://127.0.0.1:{port}"
        async with Client(f"{base}/mcp") as mcp, AsyncOpenAI(base_url=f"{base}/v1", api_key="unused") as chat:
            yield Side(node, port, gateway, agent, mcp, chat)


async def mcp_chunks(side: Side) -> int:
    async def progress(progress: float, total: float | None, message: str | None) -> None:
        pass

    assert not (await side.mcp.call_tool("ask_stall", {"text": str(PARTS)}, progress_callback=progress)).is_error
    return PARTS


async def mcp_calls(side: Side) -> int:
    for _ in range(40):
        assert not (await side.mcp.call_tool("price", {"item": "boat"})).is_error
    return 40


async def chat_chunks(side: Side) -> int:
    stream = await side.chat.chat.completions.create(
        model="stall", messages=[{"role": "user", "content": str(PARTS)}], stream=True
    )
    assert sum([bool(chunk.choices and chunk.choices[0].delta.content) async for chunk in stream]) == PARTS
    return PARTS


async def chat_calls(side: Side) -> int:
    for _ in range(40):
        await side.chat.chat.completions.create(model="stall", messages=[{"role": "user", "content": "1"}])
    return 40


WORKLOADS: dict[str, Callable[[Side], Awaitable[int]]] = {
    f"MCP, each of {PARTS} chunks": mcp_chunks,
    "MCP, one tool call": mcp_calls,
    f"chat API, each of {PARTS} chunks": chat_chunks,
    "chat API, one completion": chat_calls,
}


async def cpu_us(side: Side, workload: Callable[[Side], Awaitable[int]]) -> float:
    before = cpu_s([side.gateway, side.agent])
    count = await workload(side)
    return (cpu_s([side.gateway, side.agent]) - before) / count * 1e6


def report(what: str, unit: str, old: float, new: float, again: float) -> None:
    print(
        f"{what}: {new:.0f} {unit}, the commit {old:.0f} and {again:.0f} {unit}: {2 * new / (old + again):.2f}x "
        f"(its copies differ by {abs(old - again) / min(old, again):.0%})"
    )


async def main(earlier: Path, rounds: int) -> None:
    async with AsyncExitStack() as stack:
        sides = [await stack.enter_async_context(side(checkout)) for checkout in (earlier, ROOT, earlier)]
        for what, workload in WORKLOADS.items():
            times = [[await cpu_us(each, workload) for each in sides] for _ in range(1 + rounds)][1:]
            report(what, "us", *map(median, zip(*times, strict=True)))
        sizes = [megabytes(each.gateway) for each in sides]
        report("memory before the streams", "MB", *sizes)
        for protocol in requests():
            sizes = [(await crowd(each.node, each.port, each.gateway, protocol))[0] for each in sides]
            report(f"memory with {CLIENTS} streams, {protocol}", "MB", *sizes)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", metavar="VERSION", help="the version or commit, such as 0.3.0")
    parser.add_argument("--rounds", type=int, default=15, help="measured rounds of each workload (default: 15)")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        extract(asked.commit, Path(folder))
        for package in ("bench", "harness"):  # `python -m` imports from its working directory first.
            Path(folder, package).symlink_to(ROOT / package)
        asyncio.run(main(Path(folder), asked.rounds))
