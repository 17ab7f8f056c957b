"""`explore` finds the handlers that agentbus cannot repeat, although the scenario asserts nothing."""

import asyncio
import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from agentbus import Agent, AgentBusError, Message, Time, cooperative, on, rpc
from agentbus.entities import Entity
from agentbus.testing import Simulation, SimulationFailed, explore


class Order(Message, package="tests.stopped_work"):
    item: str = ""


class Booking(Message, package="tests.stopped_work"):
    item: str = ""
    note: str = ""
    at_s: float = 0.0
    at: Time | None = None


class Ledger(Entity):
    state = Booking

    @rpc(Booking, Booking, key="item")
    async def book(self, booking, ctx):
        ctx.state.note += "."
        return booking


class Courier:
    async def ship(self, label=""):
        await asyncio.sleep(0.01)


def shop(kind, work):
    """Return a scenario in which one kind of handler awaits ``work(ctx, courier)``."""

    class Worker(Agent):
        def __init__(self, courier):
            self.courier = courier

    class Events(Worker):
        @on(Order, durable="orders")
        async def handle(self, order, ctx):
            await work(ctx, self.courier)

    class Requests(Worker):
        @rpc(Order, Order, durable=kind == "turn")
        async def handle(self, order, ctx):
            await work(ctx, self.courier)
            return order

    class Jobs(Worker):
        @cooperative(Order, Order)
        async def handle(self, order, ctx):
            await work(ctx, self.courier)
            return order

        @handle.cost
        def cost(self, order):
            return 1

    class Front(Agent):
        @on(Order, durable="front")
        async def forward(self, order, ctx):
            await (ctx.delegate(order, Order) if kind == "job" else ctx.request(order, Order, to="worker"))

    async def scenario(sim):
        worker = {"event": Events, "job": Jobs}.get(kind, Requests)(Courier())
        await sim.node("shop", agents={"worker": worker})
        office = await sim.node("office", agents=[Ledger()] if kind == "event" else [Ledger(), Front()])
        async with sim.chaos("shop", settle_s=35):
            with suppress(AgentBusError):
                await office.publish(Order(), durable=True)

    return scenario


def booking_with(fields):
    async def work(ctx, courier):
        await ctx.request(Booking(item="tea", **fields(ctx)), Booking, to="ledger")
        await courier.ship()

    return work


def random_note(ctx):
    return {"note": str(uuid.uuid4())}


async def undo_before_raise(ctx, courier):
    await ctx.request(Booking(item="tea", note="debit"), Booking, to="ledger")
    try:
        await courier.ship()
    except OSError:
        await ctx.request(Booking(item="tea", note="refund"), Booking, to="ledger")
        raise


async def random_argument(ctx, courier):
    await ctx.step("ship", courier.ship, str(uuid.uuid4()))
    await ctx.step("notify", courier.ship)


def failure_of(scenario):
    with pytest.raises(SimulationFailed, match="has stopped work on the node 'shop'") as found:
        explore(scenario, runs=20)
    assert found.value.__cause__.error_type == "CannotRepeat"
    return found.value


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["event", "request", "job", "turn"])
def test_random_value_in_a_message_is_found_and_replayed(kind):
    scenario = shop(kind, booking_with(random_note))
    failure = failure_of(scenario)
    assert str(failure).count("Booking") >= 2
    with pytest.raises(SimulationFailed, match="has stopped work"):
        eval(failure.__notes__[-1].splitlines()[-1], {"Simulation": Simulation, "scenario": scenario})


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "fields",
    [
        lambda ctx: {"note": str(ctx.rng.random())},
        lambda ctx: {"note": datetime.now(UTC).isoformat()},
        lambda ctx: {"note": f"{datetime.fromtimestamp(ctx.clock(), UTC):%H:%M:%S}"},
        lambda ctx: {"at_s": time.time() + 3600},
    ],
    ids=["seeded random value", "formatted system time", "formatted virtual time", "deadline"],
)
def test_changing_content_is_found_with_both_calls_and_the_remedy(fields):
    text = str(failure_of(shop("event", booking_with(fields))))
    assert all(part in text for part in ("Recorded: request", "New: request", "id="))


@pytest.mark.slow
def test_undo_before_raise_is_found():
    assert "undone" in str(failure_of(shop("event", undo_before_raise)))


@pytest.mark.slow
def test_random_argument_of_a_step_is_found():
    assert "ship" in str(failure_of(shop("turn", random_argument)))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["event", "turn"])
def test_current_time_in_a_message_stops_nothing(kind):
    explore(shop(kind, booking_with(lambda ctx: {"at_s": time.time(), "at": datetime.now(UTC)})), runs=10)


def test_stop_replaces_the_failure_that_it_has_caused_only_if_the_option_is_set():
    async def scenario(sim):
        await shop("event", booking_with(random_note))(sim)
        raise KeyError("tea")

    faults = [(0.0, "service_error", "shop", 0.0)]
    with pytest.raises(KeyError):
        Simulation(faults=faults).run(scenario)
    with pytest.raises(SimulationFailed, match="has stopped work"):
        Simulation(faults=faults, fail_on_stopped_work=True).run(scenario)
