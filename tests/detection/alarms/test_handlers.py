"""`Alarms(handlers=True)` reports the outages of handlers without any further code."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, Context, Message, Node, cooperative, cron, every, on, rpc
from agentbus.detection import Alarms, Incident
from agentbus.entities import Entity, EntityContext
from agentbus.errors import ConfigurationError
from agentbus.membership import Membership
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from tests.monitoring.dashboard.test_dashboard import opened, problems, view

WARM_S = 170
"""A stream without a profile needs 24 intervals."""


class Buy(Message, package="tests.alarms"):
    key: str = ""


class Bought(Message, package="tests.alarms"):
    key: str = ""


class Ship(Message, package="tests.alarms"):
    pass


class Pack(Message, package="tests.alarms"):
    pass


class Count(Message, package="tests.alarms"):
    cents: int = 0


class Health:
    def __init__(self, takes_s=0.02, failing=0.0):
        self.takes_s = takes_s
        self.failing = failing

    async def work(self, ctx):
        await asyncio.sleep(self.takes_s * ctx.rng.uniform(0.5, 1.5))
        if ctx.rng.random() < self.failing:
            raise RuntimeError("broken")


class Shop(Agent):
    def __init__(self, health):
        self.health = health

    @rpc(Buy, Bought)
    async def buy(self, _: Buy, ctx: Context) -> Bought:
        await self.health.work(ctx)
        return Bought()


class Depot(Shop):
    @on(Bought)
    async def note(self, _: Bought, ctx: Context) -> None:
        await self.health.work(ctx)

    @on(Ship, durable="depot")
    async def book(self, _: Ship, ctx: Context) -> None:
        await self.health.work(ctx)

    @rpc(Ship, Bought, durable=True)
    async def ship(self, _: Ship, ctx: Context) -> Bought:
        await self.health.work(ctx)
        return Bought()

    @cooperative(Pack, Bought)
    async def pack(self, _: Pack, ctx: Context) -> Bought:
        await self.health.work(ctx)
        return Bought()

    @pack.cost
    def cost(self, _: Pack) -> float:
        return 1.0

    @every(3)
    async def sweep(self, ctx: Context) -> None:
        await self.health.work(ctx)

    @cron("0 3 * * *")
    async def report(self, ctx: Context) -> None:
        await self.health.work(ctx)


class Tabs(Entity):
    state = Count

    def __init__(self, health):
        self.health = health

    @rpc(Buy, Bought, key="key")
    async def add(self, _: Buy, ctx: EntityContext[Count]) -> Bought:
        await self.health.work(ctx)
        return Bought()


class Pager(Agent):
    def __init__(self):
        self.events = []

    @on(Incident)
    async def page(self, incident: Incident, ctx: Context) -> None:
        if incident.state != "grown":
            self.events.append(f"{incident.metric.removeprefix('handlers/')} {incident.state}")


class Site:
    """A client that calls once in each `period_s`, and a pager."""

    def __init__(self, sim, period_s, call=lambda node: node.request(Buy(), Bought, to="shop")):
        self.sim, self.period_s, self.call, self.pager = sim, period_s, call, Pager()
        self.tasks = set()

    async def __aenter__(self):
        self.office = await self.sim.node("office", agents=[self.pager])
        self.tasks.add(asyncio.create_task(self.keep_calling()))
        return self

    async def __aexit__(self, *_):
        for task in self.tasks:
            task.cancel()

    async def keep_calling(self):
        while True:
            await asyncio.sleep(self.period_s)
            self.tasks.add(task := asyncio.create_task(self.call_once()))
            task.add_done_callback(self.tasks.discard)

    async def call_once(self):
        with suppress(AgentBusError):
            await self.call(self.office)

    async def host(self, name, *agents):
        alarms = Alarms(handlers=True)
        await self.sim.node(name, agents=[Membership(), alarms, *agents])
        return alarms

    async def after(self, seconds):
        await self.sim.sleep(seconds)
        events, self.pager.events = self.pager.events, []
        return sorted(events)


def simulate(scenario):
    Simulation(seed=1).run(scenario)


@pytest.mark.slow
def test_errors_that_rise_from_2_to_50_percent_page_within_a_minute():
    async def run(sim):
        async with Site(sim, 0.1) as site:
            await site.host("a", Shop(health := Health(failing=0.02)))
            assert await site.after(WARM_S) == []
            health.failing = 0.5
            assert await site.after(60) == ["shop.buy/errors started"]

    simulate(run)


@pytest.mark.slow
def test_a_faster_release_does_not_page_and_a_slower_release_does():
    async def run(sim):
        async with Site(sim, 2) as site:
            await site.host("web-1", Shop(Health(0.05)))
            assert await site.after(WARM_S) == []
            await site.host("web-2", Shop(Health(0.005)))
            await sim.stop("web-1")
            assert await site.after(60) == []
            await site.host("web-3", Shop(Health(0.5)))
            await sim.stop("web-2")
            assert await site.after(60) == ["shop.buy/duration_s started"]

    simulate(run)


@pytest.mark.slow
def test_handlers_of_every_kind_are_watched():
    async def call(node):
        await node.publish(Bought())
        await node.publish(Ship(), durable=True)
        await asyncio.gather(
            node.request(Buy(), Bought, to="depot"),
            node.request(Ship(), Bought, to="depot"),
            node.request(Buy(key="k"), Bought, to="tabs"),
            node.negotiate(Pack(), Bought),
        )

    async def run(sim):
        async with Site(sim, 6, call) as site:
            alarms = await site.host("a", Depot(health := Health()), Tabs(health))
            assert await site.after(WARM_S) == []
            assert sorted(alarms._handlers.metrics.handlers) == sorted([*busy, "depot.report"])
            health.takes_s *= 10
            assert await site.after(60) == [f"{handler}/duration_s started" for handler in busy]

    busy = ["depot.book", "depot.buy", "depot.note", "depot.pack", "depot.ship", "depot.sweep", "tabs.add"]
    simulate(run)


@pytest.mark.slow
def test_handlers_that_hang_page():
    async def call(node):
        await node.publish(Bought())
        await node.submit(Depot.ship, Ship(), to="depot")

    async def run(sim):
        async with Site(sim, 6, call) as site:
            await site.host("a", Depot(health := Health()))
            assert await site.after(WARM_S) == []
            health.takes_s = 1e6
            hangs = {f"depot.{handler}/duration_s started" for handler in ("note", "ship", "sweep")}
            assert hangs <= {*await site.after(60)}

    simulate(run)


@pytest.mark.slow
def test_the_rate_is_that_of_all_copies():
    async def run(sim):
        async with Site(sim, 0.5) as site:
            await site.host("a", Shop(Health()))
            assert await site.after(WARM_S) == []
            alarms = Alarms(handlers=True)  # The copies on this node take five sixths of the requests.
            copies = {"membership": Membership(), "alarms": alarms} | {f"shop-{n}": Shop(Health()) for n in range(5)}
            await sim.node("b", agents=copies)
            site.call = lambda node: node.request(Buy(), Bought)
            assert await site.after(60) == []
            site.period_s = 1e6
            assert await site.after(90) == ["shop.buy/rate started"]

    simulate(run)


@pytest.mark.slow
def test_a_release_that_hangs_from_its_first_call_pages_once():
    async def run(sim):
        async with Site(sim, 6, lambda node: node.publish(Bought())) as site:
            await site.host("web-1", Depot(Health()))
            assert await site.after(WARM_S) == []
            await sim.stop("web-1")
            await site.host("web-2", Depot(Health(1e6)))
            assert "depot.note/duration_s started" in await site.after(60)
            await sim.restart("web-2")
            assert [each for each in await site.after(60) if each.startswith("depot.note/duration_s")] == []

    simulate(run)


@pytest.mark.slow
def test_a_failover_is_no_incident():
    class Till(Agent):
        singleton = True

        @every(1)
        async def count(self, ctx: Context) -> None:
            pass

    async def run(sim):
        async with Site(sim, 1e6) as site:
            await site.host("a", Till())
            standby = await site.host("b", Till())
            assert await site.after(WARM_S) == []
            learned = standby._streams["handlers/till.count/rate"].profile().learned
            assert learned.normal.mean == pytest.approx(1, rel=0.1)
            await sim.stop("a")
            assert await site.after(60) == []

    simulate(run)


@pytest.mark.extended
async def test_the_dashboard_names_the_agent_and_the_handler(tmp_path):
    class Poller(Agent):
        @every(0.1, stuck_after_s=1.0)
        async def poll(self, ctx: Context) -> None:
            await asyncio.Event().wait()

    key, server = "incident/anomaly/handlers/poller.poll/duration_s", NatsServer(tmp_path).start()
    try:
        node = Node(server.url, realm="shop", agents=[Membership(), Alarms(handlers=True), Poller()], drain_s=0.1)
        async with node, opened(tmp_path, url=server.url) as page:
            shown = problems(await view(page, "problems", lambda found: key in problems(found)))
    finally:
        server.stop(kill=True)
    assert shown[key]["title"].startswith("The metric handlers/poller.poll/duration_s is anomalous")


def test_a_failed_node_is_one_incident():
    async def run(sim):
        async with Site(sim, 1e6) as site:
            for name in "abc":
                await site.host(name, Shop(Health()))
            await site.after(12)
            sim.crash("c")
            assert await site.after(20) == ["handlers started"]

    simulate(run)


def test_metrics_have_the_same_names_in_all_copies():
    class Local(Shop):
        named_after_node = True

    async def run(sim):
        agents = {"eu": Shop(Health()), "shop-1": Shop(Health()), "shop-7f": Shop(Health())}
        node = await sim.node("web", agents=agents | {"alarms": (alarms := Alarms(handlers=True))})
        await node.add(Local(Health()))
        await sim.sleep(12)
        assert sorted(alarms._handlers.metrics.handlers) == ["eu.buy", "local.buy", "shop.buy"]
        assert alarms.status("handlers/eu.buy/rate").watchers == ("web",)
        await node.remove("eu")
        await sim.sleep(12)
        assert alarms.status("handlers/eu.buy/rate").watchers == ()

    simulate(run)


def test_a_node_with_too_many_metrics_logs_its_unwatched_handlers_once():
    async def run(sim):
        alarms = Alarms(handlers=True)
        for number in range(997):
            alarms.watch(f"metric {number}")
        await sim.node("a", agents=[alarms, Shop(Health())])
        await sim.sleep(12)
        assert [each["handler"] for each in sim.logs if "not watched" in each["event"]] == ["shop.buy"]

    simulate(run)


def test_handlers_must_be_a_boolean():
    with pytest.raises(ConfigurationError, match="Pass True or False"):
        Alarms(handlers="shop")
