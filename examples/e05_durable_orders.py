"""Durable events: a worker is killed in the middle of an order, and every order is still completed.

``publish(order, durable=True)`` returns after NATS JetStream has stored the order. ``@on(Order, durable="till")``
receives the stored orders. Each order goes to one worker, and is acknowledged when the handler returns. If that worker
stops responding for `ack_wait_s`, another worker gets the order. Each order is therefore handled *at least* once. The
ledger's handler can run twice too, so it counts the orders by number.

This program starts a worker in a separate process, kills the worker with SIGKILL, and starts another.
"""

from __future__ import annotations

import argparse
import asyncio
import secrets
import sys
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, Context, Node, on
from agentbus.observability import configure

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.orders.v1.orders_pb2 import Begun, Done, Order

REALM = "e05"
ORDERS = 20
FATAL = 7
"""The order during which the first worker is killed."""


class Clerk(Agent):
    """Handles each order in 0.1 s."""

    @on(Order, durable="till", ack_wait_s=1.0)
    async def handle(self, order: Order, ctx: Context) -> None:
        """Complete the order. Returning from the handler acknowledges the event."""
        attempt = ctx.delivery.attempt if ctx.delivery else 1
        await ctx.publish(Begun(run=order.run, number=order.number, attempt=attempt))
        await asyncio.sleep(0.1)
        # A durable event must be the same in each attempt, so only the live event above has the attempt's number.
        await ctx.publish(Done(run=order.run, number=order.number), durable=True)


class Ledger(Agent):
    """Counts each completed order of this run once."""

    def __init__(self, this_run: str) -> None:
        self.run = this_run
        self.done: set[int] = set()
        self.repeated: set[int] = set()
        self.fatal_begun = asyncio.Event()
        self.all_done = asyncio.Event()

    @on(Begun)
    async def begun(self, begun: Begun, ctx: Context) -> None:
        """Note a second attempt, and signal when the worker starts the order during which it will be killed."""
        if begun.run == self.run and begun.attempt > 1:
            self.repeated.add(begun.number)
        if begun.run == self.run and begun.number == FATAL:
            self.fatal_begun.set()

    @on(Done, durable="ledger")
    async def note(self, done: Done, ctx: Context) -> None:
        """Record an order by its number, so that a duplicate counts once."""
        if done.run == self.run:
            self.done.add(done.number)
            if len(self.done) == ORDERS:
                self.all_done.set()


async def start_clerk(name: str, url: str | None) -> asyncio.subprocess.Process:
    """Start a clerk in a new process, by running this module with ``--clerk NAME``."""
    where = ["--url", url] if url else []
    return await asyncio.create_subprocess_exec(sys.executable, __file__, "--clerk", name, *where)


async def main(url: str | None) -> None:
    """Store the orders, kill the first clerk, start a second clerk, and count the results."""
    ledger = Ledger(secrets.token_hex(4))
    clerks: list[asyncio.subprocess.Process] = []
    try:
        async with Node(url, realm=REALM, agents=[ledger]) as node, asyncio.timeout(30.0):
            for number in range(ORDERS):
                await node.publish(Order(run=ledger.run, number=number, item="tea"), durable=True)
            print(f"{ORDERS} orders are stored")

            clerks.append(await start_clerk("clerk-1", url))
            await ledger.fatal_begun.wait()
            clerks[0].kill()
            await clerks[0].wait()
            print(f"clerk-1 was killed after it started order {FATAL}; {len(ledger.done)} orders were done")

            clerks.append(await start_clerk("clerk-2", url))
            await ledger.all_done.wait()
    finally:
        for clerk in clerks:
            with suppress(ProcessLookupError):
                clerk.terminate()
            await clerk.wait()
    print(f"{len(ledger.done)} of {ORDERS} orders are done, {len(ledger.repeated)} of them at a second attempt")


def start() -> None:
    """Run the example, or run one clerk if ``--clerk`` is given."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    parser.add_argument("--clerk", metavar="NAME", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    configure("error")
    if arguments.clerk:
        asyncio.run(host_clerk(arguments.clerk, arguments.url))
    else:
        asyncio.run(main(arguments.url))


async def host_clerk(name: str, url: str | None) -> None:
    """Host one clerk until SIGTERM."""
    async with Node(url, realm=REALM, agents={name: Clerk()}) as node:
        await node.run()


if __name__ == "__main__":
    start()
