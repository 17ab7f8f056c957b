"""The id that an entity chooses for an event belongs to its agent name and key."""

import pytest

from agentbus import Agent, Message, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.middleware import dedupe
from agentbus.testing import Simulation

RIDERS = ("ann", "bob", "cy")
SETTLE_S = 2.0


class Bill(Message, package="chosen"):
    rider: str
    via: str


class Fee(Message, package="chosen"):
    account: str


class Booked(Message, package="chosen"):
    account: str


class Count(Message, package="chosen"):
    number: int = 0


FEE = Fee(account="city")


class Riders(Entity):
    """All keys send the same fee with the same id."""

    state = Count

    @on(Bill, key="rider")
    async def billed(self, bill, ctx):
        if bill.via == "reminder":
            ctx.remind("pay", FEE, after_s=0.1)
        elif bill.via == "outgoing request":
            await ctx.request(FEE, Count, to="accounts", id="may")
        else:
            await self.pay(FEE, ctx)

    @rpc(Bill, Count, key="rider")
    async def asked(self, bill, ctx):
        await self.pay(FEE, ctx)
        return ctx.state

    @reminder(Fee)
    async def pay(self, fee, ctx):
        await ctx.publish(fee, durable=True, id="may")


class ForgetfulRiders(Riders):
    keep_receipts_s = 1


class Drivers(Riders):
    pass


class Auditor(Entity):
    state = Count
    bookings = 0

    @on(Booked, key="account")
    async def booked(self, booked, ctx):
        self.bookings += 1


def accounts(kind="entity", **options):
    """Return a receiver that records the idempotency key of each fee, and publishes an event for it."""
    keyed = {"key": "account"} if kind == "entity" else {}

    class Accounts(Entity if kind == "entity" else Agent):
        state = Count
        singleton = kind == "singleton"

        def __init__(self):
            self.seen = []
            self.failing = False

        @on(Fee, max_deliver=1, **(keyed or {"durable": "fees"}), **options)
        async def book(self, fee, ctx):
            self.seen.append(ctx.idempotency_key)
            if self.failing:
                raise KeyError("a bug")
            await ctx.publish(Booked(account=fee.account), durable=True)

        @rpc(Fee, Count, **keyed)
        async def asked(self, fee, ctx):
            await self.book(fee, ctx)
            return Count()

    return Accounts()


async def bill(sim, node, via="event"):
    for rider in RIDERS:
        if via == "request":
            await node.request(Bill(rider=rider, via=via), Count, to="riders")
        else:
            await node.publish(Bill(rider=rider, via=via), durable=True)
    await sim.sleep(SETTLE_S)


@pytest.fixture(params=["unsigned", pytest.param("signed", marks=pytest.mark.slow)])
def simulation(request):
    return Simulation(seed=1, signed=request.param == "signed")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("via", "kind"),
    [("event", "entity"), ("request", "entity"), ("reminder", "entity"), ("event", "singleton"), ("event", "agent")],
)
def test_event_of_each_key_is_handled_once_with_its_own_idempotency_key_and_effects(simulation, via, kind):
    receiver = accounts(kind)
    auditor = Auditor()

    async def scenario(sim):
        node = await sim.node("a", agents=[Riders(), receiver, auditor])
        for _ in range(2):
            await bill(sim, node, via)

    simulation.run(scenario)
    assert len(receiver.seen) == len(set(receiver.seen)) == auditor.bookings == len(RIDERS)


def test_ids_of_two_entity_classes_and_a_node_do_not_collide(simulation):
    receiver = accounts()

    async def scenario(sim):
        node = await sim.node("a", agents=[Riders(), Drivers(), receiver])
        await node.publish(FEE, durable=True, id="may")
        await bill(sim, node)

    simulation.run(scenario)
    assert len(set(receiver.seen)) == 2 * len(RIDERS) + 1


@pytest.mark.slow
def test_repetition_by_a_key_on_another_node_is_recognized_by_its_receivers(simulation):
    entity = accounts()
    agent = accounts("agent")

    async def scenario(sim):
        node = await sim.node("bank", agents={"entity": entity, "agent": agent})
        for name in ("a", "b"):
            await sim.node(name, agents=[ForgetfulRiders()])
            await sim.sleep(3.0)  # The second copy removes the expired receipts.
            await bill(sim, node)
            await sim.stop(name)
            await sim.sleep(10.0)

    simulation.run(scenario)
    assert len(agent.seen) == 2 * len(RIDERS)
    assert len(entity.seen) == len(set(agent.seen)) == len(RIDERS)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["entity", "singleton", "agent"])
def test_dead_letters_of_several_keys_keep_their_idempotency_keys(simulation, kind):
    receiver = accounts(kind)
    auditor = Auditor()

    async def scenario(sim):
        await sim.node("a", agents=[Riders(), receiver, auditor])
        node = await sim.node("operator")
        receiver.failing = True
        await bill(sim, node)
        receiver.failing = False
        for letter in await node.dead_letters.ls():
            await node.dead_letters.retry(letter.number)
        await sim.sleep(SETTLE_S)

    simulation.run(scenario)
    assert len(receiver.seen) == 2 * len(RIDERS)
    assert len(set(receiver.seen)) == auditor.bookings == len(RIDERS)


@pytest.mark.parametrize("kind", ["entity", "singleton", "agent"])
def test_dedupe_merges_the_events_of_all_keys_of_one_agent_name(simulation, kind):
    receiver = accounts(kind, middleware=[dedupe()])

    async def scenario(sim):
        await bill(sim, await sim.node("a", agents=[Riders(), Drivers(), receiver]))

    simulation.run(scenario)
    assert len(receiver.seen) == 2


def test_request_id_is_shared_by_all_callers(simulation):
    receiver = accounts()

    async def scenario(sim):
        await bill(sim, await sim.node("a", agents=[Riders(), Drivers(), receiver]), "outgoing request")

    simulation.run(scenario)
    assert len(receiver.seen) == 1
