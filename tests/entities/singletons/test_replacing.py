"""An event that one release has begun keeps its idempotency key, and the ids of its messages, in the next release."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

import pytest

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.entities import Entity
from agentbus.errors import ConfigurationError
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Cluster, Simulation
from harness.waiting import poll_until

pytestmark = pytest.mark.slow

both_kinds = pytest.mark.parametrize("kind", ["singleton", "checkpointed"])


class Order(Message, package="release_keys"):
    user: str


class Paid(Message, package="release_keys"):
    user: str


class Debit(Message, package="release_keys"):
    user: str


class Totals(Message, package="release_keys"):
    events: int
    requests: int


class Points(Entity):
    state = Totals

    @on(Paid, key="user")
    async def add(self, paid, ctx):
        ctx.state.events += 1

    @rpc(Debit, Totals, key="user")
    async def debit(self, debit, ctx):
        ctx.state.requests += 1
        return ctx.state

    @rpc(Order, Totals, key="user")
    async def get(self, order, ctx):
        return ctx.state


@dataclass
class Shop:
    """Deploys the releases of one agent, whose handlers have their effects and then meet `trouble`."""

    sim: Simulation
    trouble: str = "outage"
    keys: dict = field(default_factory=lambda: defaultdict(list))
    keys_by_method: dict = field(default_factory=lambda: defaultdict(set))
    releases: int = 0

    def agent(self, kind, handlers):
        def method(name):
            async def handle(_, order: Order, ctx: Context) -> None:
                self.keys[order.user].append(ctx.idempotency_key)
                self.keys_by_method[name, order.user].add(ctx.idempotency_key)
                await ctx.publish(Paid(user=order.user), durable=True)
                await ctx.request(Debit(user=order.user), Totals, to="points")
                if self.trouble == "hang":
                    await asyncio.Event().wait()
                if self.trouble:
                    raise {"outage": ConnectionError, "bug": ValueError}[self.trouble]

            handle.__name__ = name
            return handle

        members = {"stable_request_ids": True}
        if kind == "entity":
            members |= {"state": Totals, "start_from": "billing", "bill": on(Order, key="user")(method("bill"))}
            return type("Biller", (Entity,), members)()
        for name, handler in handlers.items():
            durable, _, topic = handler.partition(" ")
            members[name] = on(Order, durable=durable, **({"topic": topic} if topic else {}))(method(name))
        if kind == "agent":
            return type("Biller", (Agent,), members)()
        members |= {"singleton": kind == "singleton", "snapshot": lambda _: b"state", "restore": lambda *_: None}
        return type("Biller", (CheckpointedAgent,), members)()

    async def start(self, kind, **handlers):
        await self.sim.node(f"release{self.releases + 1}", agents=[self.agent(kind, handlers)])
        self.releases += 1
        await self.sim.sleep(1)

    async def stop(self, crash=False):
        if crash:
            self.sim.crash(f"release{self.releases}")
            await self.sim.sleep(35)
        else:
            await self.sim.stop(f"release{self.releases}")

    async def deploy(self, kind, **handlers):
        await self.stop()
        await self.start(kind, **handlers)

    async def order(self, user, topic=""):
        await self.web.publish(Order(user=user), topic=topic, durable=True)
        await self.sim.sleep(1)

    async def effects(self, *users):
        """End the trouble. Return the numbers of keys, applied events and applied requests of each user."""
        self.trouble = ""
        await self.sim.sleep(60)
        totals = {user: await self.web.request(Order(user=user), Totals, to="points") for user in users}
        return [(len(set(self.keys[user])), each.events, each.requests) for user, each in totals.items()]


ONCE, TWICE = (1, 1, 1), (2, 2, 2)


def run(scenario, trouble="outage"):
    async def with_shop(sim):
        shop = Shop(sim, trouble)
        shop.web = await sim.node("web", agents=[Points()])
        await scenario(shop)

    Simulation().run(with_shop)


@pytest.mark.sampled
@pytest.mark.parametrize(("trouble", "crash"), [("outage", False), ("hang", False), ("hang", True)])
@pytest.mark.parametrize(
    ("old", "new", "durable"),
    [
        ("singleton", "singleton", "invoicing"),
        ("checkpointed", "checkpointed", "invoicing"),
        ("checkpointed", "singleton", "billing"),
        ("singleton", "checkpointed", "billing"),
        ("agent", "singleton", "billing"),
    ],
)
def test_unfinished_event_keeps_its_ids(old, new, durable, trouble, crash):
    async def scenario(shop):
        await shop.start(old, bill="billing")
        await shop.sim.sleep(6)
        await shop.order("ann")
        await shop.stop(crash)
        shop.trouble, attempts = "", len(shop.keys["ann"])
        await shop.start(new, bill=durable)
        assert await shop.effects("ann") == [ONCE]
        assert len(shop.keys["ann"]) > attempts > 0

    run(scenario, trouble)


# -- different handlers have different ids -----------------------------------------------------------------------------


def test_singleton_beside_a_running_agent_with_its_durable_name_has_its_own_ids():
    async def scenario(shop):
        await shop.sim.node("other", agents={"other": shop.agent("agent", {"bill": "billing"})})
        await shop.order("ann")
        await shop.start("singleton", bill="billing")
        assert await shop.effects("ann") == [TWICE]

    run(scenario)


async def test_singleton_beside_a_busy_agent_has_its_own_ids_on_nats():
    """A worker without a free slot has no open request for events."""
    shop = Shop(None, "hang")
    agents = {"points": Points(), "other": shop.agent("agent", {"bill": "billing"})}
    async with Cluster(1) as server, Node(server.url, agents=agents, drain_s=0.01) as node:
        await node.publish(Order(user="ann"), durable=True)
        await poll_until(lambda: shop.keys["ann"])
        await node.add(shop.agent("singleton", {"bill": "billing"}))
        await poll_until(lambda: len(shop.keys["ann"]) >= 2)
    assert len(set(shop.keys["ann"])) == 2


# -- entities ----------------------------------------------------------------------------------------------------------


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("trouble", "crash"), [("outage", False), ("hang", False), ("hang", True)])
@pytest.mark.parametrize("kind", ["agent", "checkpointed", "singleton"])
def test_entity_is_refused_until_the_agent_has_finished_its_events(kind, trouble, crash):
    async def scenario(shop):
        await shop.start(kind, bill="billing")
        await shop.order("ann")
        await shop.stop(crash)
        with pytest.raises(ConfigurationError, match=r"idempotency keys.*Run its agent until"):
            await shop.sim.node("refused", agents=[shop.agent("entity", {})])
        shop.trouble = ""
        await shop.start(kind, bill="billing")
        await shop.sim.sleep(60)
        await shop.stop()
        await shop.order("bob")
        await shop.start("entity")
        assert await shop.effects("ann", "bob") == [ONCE] * 2

    run(scenario, trouble)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["agent", "checkpointed", "singleton"])
def test_entity_replaces_an_agent_that_has_stopped_during_traffic(kind):
    async def scenario(shop):
        async def publish():
            for user in users:
                await shop.web.publish(Order(user=user), durable=True)
                await shop.sim.sleep(0.001)

        users = [f"user{number}" for number in range(40)]
        await shop.start(kind, bill="billing")
        publishing = asyncio.create_task(publish())
        await shop.sim.sleep(0.03)
        await shop.deploy("entity")
        await publishing
        assert await shop.effects(*users) == [ONCE] * len(users)

    run(scenario, "")
