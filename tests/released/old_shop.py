"""A node that runs with any release until its input is closed: ``python -m tests.released.old_shop URL [IDENTITY]``."""

import asyncio
import sys

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, on


class Shop(Agent):
    def __init__(self):
        self.orders = []

    @on(StringValue, durable="orders")
    async def take(self, order: StringValue, ctx: Context) -> None:
        self.orders.append(order.value)


async def run_until_input_ends(url, identity_file=""):
    """Host an agent. Leave one order waiting at the end."""
    options = {"name": "till"}
    if identity_file:
        from agentbus.security import Identity

        options = {"identity": Identity.load(identity_file)}
    async with Node(url, agents=[Shop()], **options) as node:
        print("ready", flush=True)  # noqa: T201
        await asyncio.to_thread(sys.stdin.read)
        await node.remove("shop")
        await node.publish(StringValue(value="tea"), durable=True)


if __name__ == "__main__":
    asyncio.run(run_until_input_ends(*sys.argv[1:]))
