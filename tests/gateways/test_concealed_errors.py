"""A gateway's clients see the texts that were written for them, and an id in place of any other error."""

import re

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, cooperative, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.entities import Entity
from agentbus.errors import ConfigurationError, Refused

from .desk import ROUTES, office
from .shop import mcp_client

SECRET = "supplier-key-4711"


class Supplier(Agent):
    @cooperative(StringValue, StringValue)
    async def supply(self, job, ctx):
        raise KeyError(SECRET)

    @supply.cost
    def cost(self, job):
        return 1


class Shop(Agent):
    reads_history = False

    async def fail(self, how, ctx):
        if how == "job":
            await ctx.delegate(StringValue(), StringValue)
        raise {"bug": ValueError, "setting": ConfigurationError, "refusal": Refused}[how](SECRET)

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        yield await self.fail(ask.text, ctx)

    @rpc(StringValue, StringValue)
    async def repeat(self, asked, ctx):
        return await self.fail(asked.value, ctx)

    @tool
    async def stock(self, is_refused: bool) -> str:
        """Fails."""
        raise (Refused if is_refused else ValueError)(SECRET)


def logged_error(logs, reply):
    (error_id,) = set(re.findall(r"under the id (\w+)", reply))
    (entry,) = (each for each in logs if each.get("error_id") == error_id)
    return entry["error"]


@pytest.mark.parametrize("how", ["bug", "setting", "job", "refusal"])
async def test_every_protocol_shows_only_a_refusal(how):
    async with office(agents=["shop"]) as (site, door):
        await site.node.add(Shop())
        await site.node.add(Supplier())
        for route in ROUTES:
            with capture_logs() as logs:
                reply = (await door.post(route, how, agent="shop")).text
            assert (SECRET in reply) == (how == "refusal"), (route, reply)
            assert how == "refusal" or SECRET in logged_error(logs, reply), route


async def test_key_function_and_a_class_with_the_name_of_a_public_error_show_no_text():
    def fail(request):
        raise RuntimeError(SECRET)

    class Accounts(Entity):
        state = StringValue

        @rpc(StringValue, StringValue, key=fail)
        async def repeat(self, asked, ctx):
            return asked

    class Bookings(Agent):
        @rpc(StringValue, StringValue)
        async def repeat(self, asked, ctx):
            raise type(asked.value, (Exception,), {})(SECRET)

    async with office(agents=["accounts", "bookings"]) as (site, door):
        await site.node.add(Accounts())
        await site.node.add(Bookings())
        for agent, name in (("accounts", "RuntimeError"), ("bookings", "Cancelled"), ("bookings", "SessionFull")):
            reply = (await door.post("http", name, agent=agent)).text
            assert (name in reply, SECRET in reply) == (True, False), reply


async def test_mcp_tool_shows_only_a_refusal():
    async with office(agents=["shop"]) as (site, door):
        await site.node.add(Shop())
        async with mcp_client(door.url) as mcp:
            refused = await mcp.call_tool("stock", {"is_refused": True})
            with capture_logs() as logs:
                failed = await mcp.call_tool("stock", {"is_refused": False})
    assert SECRET in refused.content[0].text
    assert failed.is_error
    assert SECRET not in failed.model_dump_json()
    assert SECRET in logged_error(logs, failed.content[0].text)
