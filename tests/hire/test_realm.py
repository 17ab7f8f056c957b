"""Tabs, the commands and computation in a realm with identities, on a real nats-server."""

import json

import pytest

from agentbus import Node
from agentbus.hire import compute, hire, listings
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.security import Identity
from agentbus.storage import Bucket
from harness.waiting import poll_until
from tests.cli.commands import agentbus
from tests.security.realm.conftest import worlds  # noqa: F401

from .market import ECHO, RealProvider, Words, cost, fund, read, shop

pytestmark = pytest.mark.slow


@pytest.mark.extended
async def test_services_are_hired_in_a_realm_with_identities(worlds, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr("agentbus.hire._listings.SEARCH_S", 3.0)
    world = worlds(escrows=("escrow",))
    credentials = world.credentials("buyer", names=())
    credentials.save(tmp_path / "buyer.creds")

    def provider(name):
        return Node(identity=world.identity(name, names=(name,)), agents=[RealProvider(10)], content=tmp_path / name)

    async with (
        world.enroller(),
        world.node("bank", {"ledger": EscrowLedger(issuer="bank")}, names=("ledger", "escrow")) as bank,
        world.node("store", {"shop": shop()}, names=("shop",)),
        provider("ada"),
        provider("bob"),
    ):
        async with Node(identity=Identity(credentials), content=tmp_path / "buyer") as node:
            await fund(bank, node)
            (found,) = await listings(node, Words, to="shop")
            async with hire(node, found, limit=10**5) as tab:
                assert await read(tab, Words(count=300)) == 300
                assert await read(tab, Words(count=300), most=1) == 1
                assert await read(tab, Words(count=2, size=400)) == 2
                bucket = await Bucket.open(node, "checkpoints")
                await poll_until(lambda: bucket.keys("shop.tabs.*"))
            job = await compute(node, await node.content.put(ECHO), [b"a", b"b"], limit=100, id="job", folder=tmp_path)
            assert (job.results, job.paid) == ([b"a", b"b"], 40)

        identity = ("--identity", str(tmp_path / "buyer.creds"))
        listed = await agentbus("hire", "ls", "--timeout", "3", "--json", *identity)
        assert {json.loads(line)["agent"] for line in listed.out.splitlines()} == {"ada", "bob", "shop"}, listed
        called = await agentbus("call", "shop", "words", '{"count": 2}', "--pay", "100", *identity)
        assert [json.loads(line) for line in called.out.splitlines()] == [{"text": "xxxx"}] * 2, called
        assert f"paid {cost(2)} ticks" in called.err
        shown = await agentbus("hire", "account", "shop", "--last", "1", *identity)
        _, line, summary = shown.out.splitlines()
        assert line.split()[2:] == ["collect", "buyer", f"+{cost(2)}", str(tab.paid + cost(2))]
        assert f"balance of {tab.paid + cost(2)} ticks" in summary
        assert await EscrowClient(bank).balance("shop") == tab.paid + cost(2)
        assert (await audit(bank.transport, realm="plant")).sound
