"""A release changes a durable handler on the data that an earlier agentbus has stored: ``make released``."""

import asyncio

import pytest

from agentbus import Agent, Message, Node, field, on
from agentbus.errors import ConfigurationError

from .releases import run, source_of

BILLING = """
import asyncio, sys
from agentbus import Agent, Message, Node, field, on

class Bill(Message, package="changed_handlers"):
    cents: int = field(number=1)

billed = asyncio.Event()

class Billing(Agent):
    @on(Bill, durable="billing")
    async def bill(self, bill, ctx):
        billed.set()

async def main(url):
    async with Node(url, agents=[Billing()]) as node:
        await node.publish(Bill(cents=1), durable=True, timeout_s=60)
        await billed.wait()
    async with Node(url) as node:
        await node.publish(Bill(cents=2), durable=True, timeout_s=60)

asyncio.run(main(*sys.argv[1:]))
"""


class Bill(Message, package="changed_handlers"):
    amount: int = field(number=2)


def billing(**options):
    class Billing(Agent):
        @on(Bill, **options)
        async def bill(self, bill, ctx): ...

    return Billing()


@pytest.mark.parametrize("commit", ["e9b7e353", "f4ffef15"], ids=["recorded fields", "no recorded fields"])
async def test_renamed_field_and_new_durable_name_are_refused(server, commit):
    await asyncio.to_thread(run, source_of(commit), "-c", BILLING, server.url)
    with pytest.raises(ConfigurationError, match=r"are waiting.*field\(number=1\)"):
        await Node(server.url, agents=[billing(durable="billing")]).start()
    with pytest.raises(ConfigurationError, match='start_from="billing"'):
        await Node(server.url, agents=[billing(durable="invoices")]).start()
