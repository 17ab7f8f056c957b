"""A seller and a buyer of different releases pay on a chain: ``make released``.

As a program, this file is one of the two parties: ``check_tabs.py ROLE NATS_URL CHAIN_URL CONTRACT``.
"""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.chain import Chain, ChainPayments
from agentbus.hire import hire, listings, priced


class Text(Message, package="released.tabs"):
    text: str = ""


class Seller(Agent):
    def __init__(self, payments):
        self.payments = payments

    @rpc(Text, Text)
    @priced(call=10, credit=60)
    async def echo(self, asked, ctx):
        return asked


async def sell(url, chain_url, address, until):
    async with Node(url, agents=[Seller(ChainPayments(Chain(chain_url, key="seller.key"), address))]):
        return await until()


async def buy(url, chain_url, address):
    chain = Chain(chain_url, key="buyer.key")
    async with Node(url, name="anna") as node, asyncio.timeout(120):
        while not (found := await listings(node, Text)):
            pass
        async with hire(node, found[0], limit=1000, payments=ChainPayments(chain, address)) as tab:
            for _ in range(10):
                await tab.request(Text(), Text)
        while await chain.balance(address):  # noqa: ASYNC110 - the chain has no event
            await asyncio.sleep(0.1)
    assert tab.paid == 100


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param("abe12dce", marks=pytest.mark.extended),
        pytest.param("f4ffef15", marks=pytest.mark.extended),
        os.environ["AGENTBUS_LAST_RELEASE"],
    ],
)
async def test_tabs_on_a_chain_cross_versions(tmp_path, monkeypatch, commit):
    from agentbus.chain._payment_channels import TabsContract
    from bench._harness.local_chain import local_chain
    from bench._harness.nats_server import NatsServer

    monkeypatch.chdir(tmp_path)
    release = Path(os.environ["AGENTBUS_RELEASED"], commit)
    options = {"env": {**os.environ, "PYTHONPATH": str(release)}, "stdin": subprocess.PIPE}
    server = NatsServer(tmp_path).start()
    try:
        with local_chain() as evm:
            buyer, seller = evm.client(tmp_path / "buyer.key"), evm.client(tmp_path / "seller.key")
            contract = TabsContract(buyer, await seller.deploy("tabs"))
            where = (server.url, evm.url, contract.address)
            old = await asyncio.create_subprocess_exec(sys.executable, __file__, "buy", *where, **options)
            assert await sell(*where, old.wait) == 0
            old = await asyncio.create_subprocess_exec(sys.executable, __file__, "sell", *where, **options)
            try:
                await buy(*where)
            finally:
                await old.communicate(b"\n")
            assert [(await contract.state(name)).collected for name in await contract.names(buyer.address)] == [100] * 2
    finally:
        server.kill()


if __name__ == "__main__":
    assert sys.modules["agentbus"].__file__.startswith(os.environ["AGENTBUS_RELEASED"])
    role, *where = sys.argv[1:]
    asyncio.run(buy(*where) if role == "buy" else sell(*where, lambda: asyncio.to_thread(sys.stdin.readline)))
