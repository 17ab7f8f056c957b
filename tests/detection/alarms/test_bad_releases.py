"""Releases that crash, rename or drop their handlers page if they are broken, and only then."""

import pytest

from agentbus import Agent, Context, every, on, rpc
from agentbus.detection import Alarms, Incident
from agentbus.membership import Membership
from tests.detection.alarms.test_handlers import WARM_S, Bought, Buy, Health, Pack, Pager, Shop, Site, simulate

pytestmark = pytest.mark.slow


class RenamedShop(Agent):
    def __init__(self, health):
        self.health = health

    @rpc(Buy, Bought)
    async def purchase(self, _: Buy, ctx: Context) -> Bought:
        await self.health.work(ctx)
        return Bought()


class PackingShop(Agent):
    @rpc(Pack, Bought)
    async def pack(self, _: Pack, ctx: Context) -> Bought:
        return Bought()


RenamedShop.__name__ = PackingShop.__name__ = "Shop"  # They are later releases of that class.


class EscalationPager(Agent):
    def __init__(self):
        self.states = []

    @on(Incident)
    async def page(self, incident: Incident, ctx: Context) -> None:
        self.states.append(incident.state)


class Sensor(Agent):
    def __init__(self, alarms, value):
        self.alarms = alarms
        self.value = value

    @every(1)
    async def measure(self, ctx: Context) -> None:
        self.alarms.observe("level", self.value and ctx.rng.gauss(self.value, 5))


@pytest.mark.parametrize(("health", "metric"), [(Health(failing=1), "errors"), (Health(0.4), "duration_s")])
def test_a_release_that_keeps_crashing_pages(health, metric):
    async def run(sim):
        async with Site(sim, 1) as site:
            await site.host("a", Shop(Health()))
            await sim.sleep(WARM_S)
            await sim.stop("a")
            await site.host("b", Shop(health))
            for _ in range(3):
                await sim.sleep(25)
                sim.crash("b")
                await sim.restart("b")
            assert await site.after(1) == [f"shop.buy/{metric} started"]

    simulate(run)


def test_a_renamed_method_pages_only_when_it_fails():
    async def run(sim):
        async with Site(sim, 0.5, lambda node: node.request(Buy(), Bought)) as site:
            await site.host("a", Shop(Health()))
            await sim.sleep(WARM_S)
            health = Health()
            copies = {f"shop-{number}": RenamedShop(health) for number in range(9)}  # They take most of the calls.
            await sim.node("b", agents={"membership": Membership(), "alarms": Alarms(handlers=True)} | copies)
            assert await site.after(60) == []
            await sim.stop("a")
            health.failing = 1
            assert await site.after(50) == ["shop.purchase/errors started"]

    simulate(run)


def test_a_dropped_handler_that_is_still_called_pages():
    async def run(sim):
        async with Site(sim, 0.5, lambda node: node.request(Buy(), Bought)) as site:
            await site.host("a", Shop(Health()))
            await sim.sleep(WARM_S)
            await site.host("b", PackingShop())
            assert await site.after(20) == []
            await sim.stop("a")
            assert await site.after(70) == ["shop.buy/rate started"]

    simulate(run)


def test_the_incident_of_a_failed_node_outlasts_the_survivors_and_ends_at_its_return():
    async def run(sim):
        async with Site(sim, 1e6) as site:
            for name in "ab":
                await site.host(name, Shop(Health()))
            await sim.sleep(12)
            sim.crash("b")
            assert await site.after(15) == ["handlers started"]
            await sim.restart("a")
            assert await site.after(20) == []
            await sim.restart("b")
            assert await site.after(15) == ["handlers ended"]

    simulate(run)


def test_a_restart_during_an_outage_is_no_escalation():
    async def run(sim):
        async with Site(sim, 1) as site:
            await site.office.add(pager := EscalationPager())
            health = Health()
            for name in "ab":
                await site.host(name, Shop(health))
            await sim.sleep(WARM_S)
            health.failing = 1
            await sim.sleep(50)
            assert pager.states[0] == "started"
            pager.states.clear()
            await sim.restart("a")
            await sim.sleep(40)
            assert pager.states == []

    simulate(run)


def test_a_release_without_values_is_silent_within_seconds():
    async def run(sim):
        await sim.node("office", agents=[pager := Pager()])
        await sim.node("a", agents=[Membership(), alarms := Alarms(), Sensor(alarms, 100)])
        await sim.sleep(40)
        await sim.stop("a")
        await sim.node("b", agents=[Membership(), alarms := Alarms(), Sensor(alarms, None)])
        await sim.sleep(20)
        assert pager.events == ["level started"]

    simulate(run)
