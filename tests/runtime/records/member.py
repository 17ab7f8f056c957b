"""A process whose durable handler makes a call with content of its own. It never finishes the order ``last``."""

import asyncio
import sys

from agentbus import Agent, Node, on

from .shop import Order, publish, request

CALLS = {"request": request, "publish": publish}


class Worker(Agent):
    def __init__(self, call, text):
        self._call = CALLS[call]
        self._text = text

    @on(Order, durable="orders", ack_wait_s=1)
    async def take(self, order, ctx):
        await self._call(ctx, f"{order.id} {self._text}")
        if order.id == "last":
            await asyncio.sleep(60)


async def main(url, call):
    async with Node(url, agents=[Worker(call, "first")]):
        await asyncio.sleep(60)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
