"""A turn with middleware continues after an upgrade: ``make released``.

Version 0.5.0 has stored the request that the middleware had passed on, and the reply before the middleware.
"""

import pytest

from tests.cli.commands import ROOT

from .releases import run, source_of

PROGRAM = """
import asyncio, sys
from agentbus import Agent, Message, Node, Refused, rpc

url, form, version = sys.argv[1:]

class Order(Message, package="shop"):
    text: str

class Directory(Agent):
    @rpc(Order, Order)
    async def look_up(self, order, ctx):
        return order

def converting(handler):
    async def call(order, ctx):
        await ctx.request(Order(), Order, to="directory")
        if form == "strict" and not order.text.startswith("token "):
            raise Refused("the token is missing")
        reply = await handler(Order(text=order.text.removeprefix("token ") + "!"), ctx)
        return Order(text=reply.text + " signed")
    return call

def charge():
    with open("payments", "a") as file:
        file.write("paid")

class Shop(Agent):
    @rpc(Order, Order, durable=True, middleware=(converting,))
    async def sell(self, order, ctx):
        if order.text == "slow!":
            await ctx.step("charge", charge)
            await ctx.step("ship", self.ship)
        return order

    async def ship(self):
        if version == "old":
            shipping.set()
            await asyncio.Event().wait()

shipping = asyncio.Event()

async def main():
    async with Node(url, name="shop", agents=[Directory(), Shop()], drain_s=0.1) as node:
        def buy(text):
            return node.request(Order(text=f"token {text}"), Order, to="shop", id=text, timeout_s=120)

        print((await buy("quick")).text)
        if version == "old":
            buying = asyncio.create_task(buy("slow"))
            await shipping.wait()
            buying.cancel()
        else:
            print((await buy("slow")).text)

asyncio.run(main())
"""


@pytest.mark.parametrize("form", ["lenient", "strict"])
def test_middleware_converts_the_request_and_the_reply_of_an_old_turn_once(tmp_path, server, form):
    program = "-c", PROGRAM, server.url, form
    assert run(source_of("e9b7e353"), *program, "old").splitlines() == ["quick! signed"]
    assert run(ROOT, *program, "new").splitlines() == ["quick! signed", "slow! signed"]
    assert (tmp_path / "payments").read_text() == "paid"
