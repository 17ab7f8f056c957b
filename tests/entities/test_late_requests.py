"""A request that has waited in a frozen copy takes no effect after the answer to a later attempt."""

import pytest

from agentbus import Agent, Message, Refused, on, rpc
from agentbus.entities import Entity
from agentbus.testing import Simulation

from .journal import simulated

pytestmark = pytest.mark.slow


class Order(Message, package="late"):
    pass


class Credit(Message, package="late"):
    wallet: str
    cents: int


class Wallet(Message, package="late"):
    cents: int


DEBIT = Credit(wallet="ann", cents=-5)


class Wallets(Entity):
    state = Wallet

    def __init__(self, refuses=True):
        self.refuses = refuses

    @rpc(Credit, Wallet, key="wallet")
    async def credit(self, credit, ctx):
        if ctx.state.cents + credit.cents >= 0:
            ctx.state.cents += credit.cents
            return Wallet(cents=ctx.state.cents)
        if self.refuses:
            raise Refused("empty")
        return Wallet(cents=-1)


async def debit(ctx, how):
    """Return whether the wallet has paid."""
    try:
        if how == "request":
            return (await ctx.request(DEBIT, Wallet, to="wallets", timeout_s=60)).cents >= 0
        if how == "stream":
            async with ctx.stream(DEBIT, Wallet, to="wallets") as chunks:
                return bool([each async for each in chunks])
        return bool(await ctx.gather(DEBIT, Wallet, to="wallets" if how == "gather" else None, at_most=1))
    except Refused:
        return False


class Shop(Agent):
    def __init__(self, paid, how="request", polls=False):
        self.paid = paid
        self.how = how
        self.polls = polls

    @on(Order, durable="shop")
    async def order(self, _, ctx):
        self.paid.append(await debit(ctx, self.how))
        if self.polls and not self.paid[-1]:
            raise ConnectionError("not yet")


async def credit(web, cents):
    return (
        await web.request(Credit(wallet="ann", cents=cents), Wallet, to="wallets", id=str(cents), timeout_s=60)
    ).cents


@pytest.mark.parametrize(("refuses", "is_tapped"), [(True, False), (False, False), (True, True)])
@simulated
async def test_request_of_a_dead_sender_whose_clock_was_ahead_takes_no_effect(sim, refuses, is_tapped):
    paid = []
    await sim.node("a", agents=[Wallets(refuses)])
    web = await sim.node("web")
    await sim.node("first", agents=[Shop(paid)])
    await credit(web, 1)
    sim.skew_clock("first", 300)
    sim.freeze("a")
    await web.publish(Order(), durable=True)
    await sim.sleep(0.1)
    sim.crash("first")
    if is_tapped:  # The broker then does not report that the sender is gone.
        web.transport.subscribe("default.in.first.>", lambda *_: None)
    await sim.node("b", agents=[Wallets(refuses)])
    await sim.node("second", agents=[Shop(paid)])
    await sim.until(lambda: paid, timeout_s=55)
    assert await credit(web, 9) == 10
    sim.thaw("a")
    await sim.sleep(5)
    assert paid == [False]
    assert await credit(web, 0) == 10


@pytest.mark.parametrize(
    ("how", "signed"), [("request", True), ("stream", False), ("gather", False), ("broadcast", False)]
)
def test_sender_that_polls_confirms_each_call(how, signed):
    paid = []

    async def scenario(sim):
        await sim.node("a", agents=[Wallets()])
        web = await sim.node("web", agents=[Shop(paid, how, polls=True)])
        await web.publish(Order(), durable=True)
        await sim.until(lambda: len(paid) >= 4, timeout_s=30)
        await credit(web, 5)
        await sim.until(lambda: paid[-1], timeout_s=30)
        assert await credit(web, 0) == 0

    Simulation(signed=signed).run(scenario)
