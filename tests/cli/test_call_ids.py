"""``agentbus call --id`` takes effect once, or is refused."""

import asyncio

import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.entities import Entity
from tests.cli.commands import agentbus
from tests.cli.world import Thermostat

pytestmark = pytest.mark.slow


class Credit(Message, package="call_ids"):
    account: str = ""
    cents: int = 0


class Wallet(Entity):
    state = Credit

    @rpc(Credit, Credit, key="account")
    async def credit(self, credit, ctx):
        ctx.state.cents += credit.cents
        return ctx.state


async def test_call_with_an_id_takes_effect_once_or_is_refused(server):
    where = "--url", server.url, "--realm", "call-ids", "--json", "--timeout", "30"
    async with Node(server.url, realm="call-ids", agents=[Wallet(), Thermostat(20)]):
        for name, total in (("one", "5"), ("two", "10"), ("one", "5")):
            ended = await agentbus("call", "wallet", "credit", '{"account": "a", "cents": 5}', "--id", name, *where)
            assert ended.objects[0]["cents"] == total
        for words, problem in ((["one"], "cannot recognize"), ([""], "is empty"), (["a", "--pay", "1"], "combined")):
            ended = await agentbus("call", "thermostat", "TargetRequest", *where, "--id", *words)
            assert problem in ended.err + ended.out


class Cashier(Agent):
    def __init__(self):
        self.approved = asyncio.Event()
        self.turns = []

    @rpc(Credit, Credit, durable=True)
    async def refund(self, credit, ctx):
        self.turns.append(ctx.message_id)
        yield Credit()
        await ctx.step("approve", self.approved.wait)
        yield credit


async def test_a_timeout_explains_whether_a_call_to_a_durable_turn_can_be_repeated(server):
    call = "call", "cashier", "refund", '{"cents": 5}', "--url", server.url, "--realm", "call-turns"
    cashier = Cashier()
    async with Node(server.url, realm="call-turns", agents=[cashier]):
        without_id = await agentbus(*call, "--timeout", "3")
        with_id = await agentbus(*call, "--timeout", "3", "--id", "refund-1")
        cashier.approved.set()
        repeated = await agentbus(*call, "--timeout", "30", "--id", "refund-1", "--json")
    assert "Do not repeat this command" in without_id.err
    assert cashier.turns[0] in without_id.err
    assert "repeat this command with the same --id" in with_id.err
    assert repeated.objects[-1]["cents"] == "5"
    assert len(cashier.turns) == 2


class Purse(Entity):
    state = Credit

    @rpc(Credit, Credit, key="account")
    async def credit(self, credit, ctx):
        await asyncio.Event().wait()


async def test_a_timeout_warns_that_the_request_may_have_taken_effect(server):
    call = "call", "purse", "credit", '{"account": "a"}', "--url", server.url, "--realm", "call-slow"
    async with Node(server.url, realm="call-slow", agents=[Purse()]):
        without_id = await agentbus(*call, "--timeout", "2")
        with_id = await agentbus(*call, "--timeout", "2", "--id", "credit-1")
    assert "may have taken effect, so check before you repeat it" in without_id.err
    assert "Repeat this command with the same --id" in with_id.err
