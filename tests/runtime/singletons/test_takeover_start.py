"""A standby's start may block its event loop, or fail."""

import asyncio

import pytest

from agentbus import Context, on_start
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .till import Till, booked, state_of


async def candidates(sim, load, names="abc"):
    """Start a holder and its standbys, and stop the holder. Each standby's start calls `load`."""

    class Loading(Till):
        @on_start
        async def begin(self, ctx: Context) -> None:
            if ctx.node != "a":
                await load(ctx.node)

    nodes = [await sim.node(name, agents={"till": Loading()}) for name in names]
    await sim.stop("a")
    return nodes[1:]


@pytest.mark.slow
@pytest.mark.parametrize("disconnected", [False, True])
@simulated
async def test_start_that_renews_nothing_for_30_s_keeps_the_lease(sim, disconnected):
    starts = []

    async def block(node):
        starts.append(node)
        sim.partition({node}, {"broker"})
        await asyncio.sleep(15)
        if disconnected:
            await sim.restart("broker")  # It forgets the node's subscriptions, as it does after missed pings.
        await asyncio.sleep(15)
        sim.heal()

    nodes = await candidates(sim, block)
    await sim.sleep(45)
    assert (sorted(map(state_of, nodes)), len(starts)) == (["running", "standby"], 1)
    sim.freeze(starts[0])
    await sim.until(lambda: len(starts) == 2, timeout_s=14)  # The lease has its usual length again.


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "within_s"), [("crash", 4), ("freeze", 75)])
@simulated
async def test_holder_that_is_lost_during_its_start_is_replaced(sim, fault, within_s):
    starts = []

    async def load(node):
        starts.append(node)
        await asyncio.sleep(30)

    await candidates(sim, load)
    await sim.sleep(20)
    getattr(sim, fault)(starts[0])
    await sim.until(lambda: len(set(starts)) == 2, timeout_s=within_s)


@pytest.mark.slow
@pytest.mark.parametrize("next_holder", ["b", "c"])
@simulated
async def test_standby_is_not_ready_while_its_start_fails(sim, next_holder):
    broken = {"b", "c"}

    async def load(node):
        if node in broken:
            raise ConnectionError("the database is down")

    b, _ = await candidates(sim, load)
    for _ in range(10):
        await sim.sleep(10)
        assert b.not_ready == "the singleton 'till' could not start on this node"
    broken.remove(next_holder)
    assert (await booked(b, 60)).node == next_holder
    await sim.until(lambda: not b.not_ready, timeout_s=1 if next_holder == "b" else 120, every_s=1)


@pytest.mark.parametrize(("start_s", "stop_s"), [(None, 0.0), (2.0, 2.0), (20.0, 5.0)])
def test_stop_waits_for_a_starting_successor_within_the_drain_time(start_s, stop_s):
    class SlowTill(Till):
        @on_start
        async def load(self, ctx):
            await asyncio.sleep(start_s if ctx.node == "new" else 0)

    async def scenario(sim):
        old = await sim.node("old", agents=[SlowTill()], drain_s=5.0)
        if start_s is not None:
            await sim.node("new", agents=[SlowTill()])
        began = sim.now()
        await old.stop()
        assert sim.now() - began == pytest.approx(stop_s, abs=0.6)

    Simulation(1).run(scenario)
