"""Work that waits for longer than its user's statement lasts still acts for that user."""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Message, Refused, on, rpc
from agentbus._lowlevel._speakers import UserSpeaker
from agentbus.entities import Entity
from agentbus.errors import DeadlineExceeded
from agentbus.messaging._encoding._serialization import RenewUser, SignedUserStatement
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import RealmFolder, Wanted
from agentbus.users import User
from harness.site_network import PatientNode, SiteNetwork
from harness.waiting import poll_until

pytestmark = pytest.mark.slow

ANN = User("issuer", "ann")
LIFETIME_S = 6


class Order(Message, package="tests.waiting_users"):
    kind: str


class Start(Message, package="tests.waiting_users"):
    pass


class Witness(Agent):
    def __init__(self):
        self.users = {}

    @rpc(Order, Order)
    async def note(self, order, ctx):
        self.users[order.kind] = ctx.user
        return order

    @rpc(Start, Start)
    async def start(self, start, ctx):
        await ctx.publish(Order(), durable=True)
        return start


class Books(Agent):
    @on(Order, durable="books")
    async def book(self, order, ctx):
        await ctx.request(Order(kind="handler"), Order, to="witness")

    @rpc(Order, Order, durable=True)
    async def sell(self, order, ctx):
        await ctx.sleep(LIFETIME_S + 1)
        return await ctx.request(Order(kind="turn"), Order, to="witness")


class Totals(Entity):
    state = Order

    @on(Order, key=lambda _: "all")
    async def count(self, order, ctx):
        await ctx.request(Order(kind="entity"), Order, to="witness")


class Till(Agent):
    singleton = True

    @on(Order, durable="till")
    async def ring(self, order, ctx):
        await ctx.request(Order(kind="singleton"), Order, to="witness")


def host(network, name):
    identity = network.identity(name, names=("books", "totals", "till"))
    return PatientNode(network.url("hub"), identity=identity, agents=[Books(), Totals(), Till()])


def gateway(network):
    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node="web", role="agent", names=("*",), gateway=True)
    RealmFolder(network.folder).enroll(pair, wanted, int(time.time()), 3600).save(network.folder / "web.id")
    return PatientNode(network.url("hub"), identity=Identity.load(network.folder / "web.id"))


@pytest.mark.extended
async def test_messages_of_work_that_has_waited_have_its_user(tmp_path, monkeypatch):
    monkeypatch.setattr("agentbus.messaging._encoding._user_statements.LIFETIME_S", LIFETIME_S)
    monkeypatch.setattr("agentbus.messaging._encoding._user_statements.WAITED_S", 1.0)
    witness = Witness()
    async with AsyncExitStack() as stack:
        options = {"secure": True, "realm_options": ("--entity", "totals")}
        network = await stack.enter_async_context(SiteNetwork(tmp_path, sites=(), **options))
        await stack.enter_async_context(network.node("hub", "office", agents=[witness]))
        web = await stack.enter_async_context(gateway(network))
        web.bus.users.gateways["web"] = True
        async with host(network, "old") as old:
            await old.remove("totals")
            await old.remove("till")
            with pytest.raises(DeadlineExceeded):
                await UserSpeaker(web, ANN).request(Order(), Order, to="books", timeout_s=2)
        await UserSpeaker(web, ANN).request(Start(), Start, to="witness")
        await network.enroller.stop()
        expired_s = time.time() + LIFETIME_S + 1
        await poll_until(lambda: time.time() > expired_s)

        logs = stack.enter_context(capture_logs())
        new = await stack.enter_async_context(host(network, "new"))
        await poll_until(lambda: "an enroller renews" in str(logs) or witness.users)
        assert not witness.users
        await stack.enter_async_context(network.new_enroller())
        await poll_until(lambda: len(witness.users) == 4, timeout_s=60)
        assert witness.users == dict.fromkeys(("handler", "turn", "entity", "singleton"), ANN)

        stored = await new.publish(Order(), topic="none", durable=True)
        for sequence in (0, stored.sequence, 1 << 40):
            with pytest.raises(Refused):
                await asyncio.wait_for(new.request(RenewUser(sequence=sequence), SignedUserStatement), 30)
