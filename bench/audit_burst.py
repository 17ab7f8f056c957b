"""``python -m bench.audit_burst [COUNT]``: how fast a node with an audit log sends and handles a burst of messages.

Each row counts until the last record is on the disk. The exit status is 1 if a record is missing. The program uses only
public names, so it also runs with earlier releases.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.ledger import Ed25519, Folder, Kind, Ledger, Reader, read_record

COUNT = 200_000
CALLERS = 256


class Claim(Message, package="bench.audit"):
    number: int = 0


class Cashier(Agent):
    @rpc(Claim, Claim, concurrency=CALLERS)
    async def pay(self, claim: Claim, ctx: Context) -> Claim:
        return claim


class CountingFolder(Folder):
    """Counts the batches, each of which takes one sync of the journal."""

    syncs = 0

    async def append(self, first: int, entries: Sequence[bytes]) -> None:
        await super().append(first, entries)
        self.syncs += 1


async def publish(node: Node, count: int) -> None:
    for number in range(count):
        await node.publish(Claim(number=number))


async def request(node: Node, count: int, callers: int) -> None:
    numbers = iter(range(count))

    async def call() -> None:
        for number in numbers:
            await node.request(Claim(number=number), Claim, to="cashier", timeout_s=60)

    await asyncio.gather(*(call() for _ in range(callers)))


async def measure(title: str, count: int, records: int, burst: Callable[[Node], Awaitable[None]]) -> bool:
    """Print one row, and return whether the log has all its `records`."""
    with tempfile.TemporaryDirectory() as folder:
        store = CountingFolder(folder)
        ledger = Ledger(store, Ed25519("bench.example/log"), witnesses={})
        async with Node("memory://audit-burst", agents=[ledger, Cashier()], middleware=[ledger.records()]) as node:
            began_s = time.perf_counter()
            await burst(node)
            await asyncio.sleep(0.01)  # The last frame is sent after this task has yielded.
            await ledger.durable()
            took_s = time.perf_counter() - began_s
        entries = Reader(Path(folder), ledger.log.size).records()
        written = sum(read_record(entry).kind is not Kind.LOST for _, entry in entries)
    print(
        f"{title}: {count:,} messages at {count / took_s:,.0f} a second; {written:,} records at "
        f"{written / took_s:,.0f} a second; {records - written:,} lost; {written / store.syncs:,.1f} records a sync"
    )
    return written == records


async def main(count: int) -> int:
    few = max(1, count // 100)
    complete = [  # A request has four records: sent, received, done, and the sent reply.
        await measure("events", count, count, lambda node: publish(node, count)),
        await measure(f"requests of {CALLERS} callers", count, 4 * count, lambda node: request(node, count, CALLERS)),
        await measure("requests of one caller", few, 4 * few, lambda node: request(node, few, 1)),
    ]
    return int(not all(complete))


if __name__ == "__main__":
    sys.exit(asyncio.run(main(int(sys.argv[1]) if sys.argv[1:] else COUNT)))
