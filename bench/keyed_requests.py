"""``python -m bench.keyed_requests``: the rate of ``@rpc(key=...)`` with its default lock and with a lock in one node.

The caller and the agent are two nodes of one process, on one nats-server. The scopes alternate in short rounds, so that
a change in the machine's speed affects both alike. The table shows the median of the rounds.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Awaitable, Sequence
from itertools import count
from statistics import median
from typing import Literal

from agentbus import Agent, Context, Node, rpc
from examples.bench.v1.bench_pb2 import Answer, Question

from ._harness.broker import nats_server
from ._sides.counting import at_once

WORKLOADS = {
    "a new key for each request, 1 in flight": (1, True),
    "a new key for each request, 64 in flight": (64, True),
    "one key, 64 in flight": (64, False),
}
"""The number of requests in flight, and whether their keys differ."""


def keyed_echo(key_scope: Literal["node"] | None) -> Agent:
    class KeyedEcho(Agent):
        @rpc(Question, Answer, key="number", key_scope=key_scope)
        async def echo(self, question: Question, ctx: Context) -> Answer:
            return Answer(number=question.number)

    return KeyedEcho()


async def report(requests: int, rounds: int) -> None:
    agents, numbers = {"default": keyed_echo(None), "node": keyed_echo("node")}, count(1)

    async def rate(caller: Node, to: str, width: int, keys_differ: bool) -> float:
        def ask() -> Awaitable[Answer]:
            return caller.request(Question(number=next(numbers) if keys_differ else 0), Answer, to=to)

        return requests / await at_once(ask, requests, width)

    print('| requests per second | default | key_scope="node" |\n|---|---:|---:|')
    async with nats_server() as url, Node(url, agents=agents), Node(url) as caller:
        for title, workload in WORKLOADS.items():
            rates = [[await rate(caller, name, *workload) for name in agents] for _ in range(rounds)]
            default, node = map(median, zip(*rates, strict=True))
            print(f"| {title} | {default:,.0f} | {node:,.0f} |")


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.keyed_requests", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="smoke test with one round of few requests")
    asked = parser.parse_args(argv)
    asyncio.run(report(64, 1) if asked.quick else report(1280, 5))


if __name__ == "__main__":
    main()
