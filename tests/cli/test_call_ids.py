"""``agentbus call --id`` takes effect once, or is refused."""

import pytest

from agentbus import Message, Node, rpc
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
