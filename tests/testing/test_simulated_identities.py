"""With ``signed=True``, a simulation behaves as a realm with identities does."""

import pytest

from agentbus import Agent, Context, Message, on
from agentbus.errors import ConfigurationError
from agentbus.testing import Simulation, explore


class Order(Message, package="tests.signed"):
    pass


class Clerk(Agent):
    def __init__(self, orders, broken=()):
        self.orders = orders
        self.broken = broken

    @on(Order, durable="orders")
    async def take(self, order: Order, ctx: Context) -> None:
        if self.broken:
            raise ValueError("a bug")
        self.orders.append(ctx.sender)


@pytest.mark.parametrize("realm", ["default", "shop"])
@pytest.mark.parametrize(("signed", "expected"), [(False, ["a"]), (True, ["a", "b"])])
def test_id_belongs_to_its_signer_and_survives_a_restart(realm, signed, expected):
    async def scenario(sim):
        orders = []
        await sim.node("shop", agents=[Clerk(orders)], realm=realm)
        for name in "ab":
            await (await sim.node(name, realm=realm)).publish(Order(), durable=True, id="7")
        await (await sim.restart("a")).publish(Order(), durable=True, id="7")
        await sim.sleep(1)
        return orders

    assert Simulation(signed=signed).run(scenario) == expected


@pytest.mark.parametrize(("operator", "expected"), [("web", ["web"]), ("shop", [])])
def test_only_a_node_without_agents_can_retry_dead_letters(operator, expected):
    async def scenario(sim):
        orders, broken = [], [True]
        nodes = {"shop": await sim.node("shop", agents=[Clerk(orders, broken)]), "web": await sim.node("web")}
        await nodes["web"].publish(Order(), durable=True)
        await sim.sleep(30)
        broken.clear()
        (letter,) = await nodes[operator].dead_letters.ls()
        await nodes[operator].dead_letters.retry(letter.number)
        await sim.sleep(5)
        return orders

    assert Simulation(signed=True).run(scenario) == expected


def test_explore_prints_a_replay_line_that_signs():
    async def scenario(sim):
        node = await sim.node("shop", agents=[Clerk([])])
        async with sim.chaos(kinds=["crash"], settle_s=1):
            await sim.sleep(1)
        assert node.bus.guard is None or not sim.log.find("crash")

    with pytest.raises(AssertionError) as failure:
        explore(scenario, signed=True)
    with pytest.raises(AssertionError):
        eval(failure.value.__notes__[-1].splitlines()[-1].strip())


def test_own_guard_is_refused():
    async def scenario(sim):
        await sim.node("b", guard=(await sim.node("a")).bus.guard)

    with pytest.raises(ConfigurationError, match="Remove either guard= or signed=True"):
        Simulation(signed=True).run(scenario)


def test_signed_must_be_a_boolean():
    with pytest.raises(ConfigurationError, match="Use True or False"):
        Simulation(signed="no")
