"""A process that has lost its turn starts no further step, however late or stale the broker's replies are."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus._turns import _journal_sweeper
from agentbus.errors import DeadlineExceeded
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading


class Shop(Agent):
    """Stores a step after one second, and charges `think_s` later."""

    def __init__(self, charges: list[str], think_s: float) -> None:
        self.charges = charges
        self.think_s = think_s

    @rpc(Reading, Reading, durable=True)
    async def sell(self, order: Reading, ctx: Context) -> AsyncIterator[Reading]:
        yield order
        await ctx.step("reserve", asyncio.sleep, 1.0)
        await asyncio.sleep(self.think_s)
        await ctx.step("charge", lambda: self.charges.append(ctx.node))


async def order(client: Node) -> None:
    async with client.stream(Shop.sell, Reading(), to="shop") as reply:
        await anext(reply)


async def start_turn(sim: Simulation, think_s: float = 0.0) -> tuple[list[str], Node]:
    charges: list[str] = []
    await sim.node("first", agents=[Shop(charges, think_s)])
    second = await sim.node("second")
    await order(second)
    await second.add(Shop(charges, think_s))
    return charges, second


async def recover(sim: Simulation, charges: list[str]) -> list[str]:
    await sim.until(lambda: charges)
    await sim.sleep(0.1)
    sim.thaw("first")
    sim.resume("first")
    sim.reconnect("first")
    await sim.sleep(20)
    return charges


@pytest.mark.parametrize("fault", [Simulation.freeze, Simulation.pause, Simulation.disconnect])
def test_late_acknowledgement_does_not_prove_ownership(fault: Callable[[Simulation, str], None]) -> None:
    async def scenario(sim: Simulation) -> list[str]:
        charges, _ = await start_turn(sim)
        await sim.sleep(0.5)
        sim.at_event("store", lambda: fault(sim, "first"), source="first", subject=".turns.")
        return await recover(sim, charges)

    assert Simulation().run(scenario) == ["second"]


@pytest.mark.parametrize("fault", [Simulation.freeze, Simulation.pause])
def test_late_first_delivery_does_not_take_the_turn_from_its_owner(fault):
    runs = defaultdict(list)

    class SlowShop(Agent):
        @rpc(Reading, Reading, durable=True, concurrency=16)
        async def sell(self, order, ctx):
            runs[ctx.message_id].append(ctx.node)
            yield order
            await ctx.step("reserve", asyncio.sleep, 20.0)

    async def buy(client):
        with suppress(DeadlineExceeded):  # Some requests go to the stalled process.
            async with client.stream(Reading(), Reading, to="shop") as reply:
                await anext(reply)

    async def scenario(sim):
        _, second = [await sim.node(name, agents={"shop": SlowShop()}) for name in ("first", "second")]
        await sim.sleep(1)
        fault(sim, "first")
        await asyncio.gather(*(buy(second) for _ in range(12)))
        await sim.sleep(3)
        started = list(runs)
        sim.thaw("first")
        sim.resume("first")
        await sim.sleep(40)
        assert sim.log.find("job", target="first", subject="TurnAsked")
        assert {tuple(runs[turn]) for turn in started} == {("second",)}

    Simulation().run(scenario)


def test_late_reply_to_a_check_does_not_prove_ownership() -> None:
    async def scenario(sim: Simulation) -> list[str]:
        charges, _ = await start_turn(sim, think_s=1.0)
        await sim.sleep(1.5)
        sim.link("first", delay_s=(0.2, 0.2))
        await sim.sleep(0.6)
        sim.pause("first")
        return await recover(sim, charges)

    assert Simulation().run(scenario) == ["second"]


@pytest.mark.slow
def test_stale_read_does_not_prove_ownership() -> None:
    async def scenario(sim: Simulation) -> list[str]:
        charges, _ = await start_turn(sim, think_s=1.0)
        await sim.sleep(1.5)
        sim.pause("first")
        await sim.until(lambda: charges)
        sim.storage_faults(stale_read=1.0)
        return await recover(sim, charges)

    assert [Simulation(seed).run(scenario) for seed in range(3)] == [["second"]] * 3


@pytest.mark.parametrize("pause_at_s", [0.5, 1.5])
def test_removed_journal_does_not_prove_ownership(pause_at_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_journal_sweeper, "ENDED_S", 60.0)
    monkeypatch.setattr(_journal_sweeper, "SWEEP_S", 10.0)

    async def scenario(sim: Simulation) -> list[str]:
        charges, second = await start_turn(sim, think_s=1.0)
        await sim.sleep(pause_at_s)
        sim.pause("first")
        sim.disconnect("first")
        await sim.sleep(100)
        assert not await (await Bucket.open(second, "checkpoints")).keys("shop.turns.>")
        await order(second)
        await sim.sleep(100)
        return await recover(sim, charges)

    assert Simulation().run(scenario) == ["second", "second"]


def test_turn_continues_on_a_link_whose_replies_are_always_late() -> None:
    async def scenario(sim: Simulation) -> list[str]:
        charges, _ = await start_turn(sim)
        sim.link("first", delay_s=(2.5, 2.5))
        return await recover(sim, charges)

    assert Simulation().run(scenario) == ["first"]
