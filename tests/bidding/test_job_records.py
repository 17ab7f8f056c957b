"""Which bidders a buyer waits for, and for how long, when replies are late."""

import asyncio

import pytest

from agentbus import NoBids
from agentbus.testing import Simulation
from examples.couriers.v1.couriers_pb2 import Delivery, Receipt

from .test_buyer import Courier


def test_a_distant_bidder_that_missed_one_window_is_waited_for_again():
    async def scenario(sim):
        await sim.node("near", agents={"dear": Courier(10.0)})
        await sim.node("far", agents={"cheap": Courier(1.0)})
        buyer = await sim.node("buyer")
        winners = []
        for delay_s in (0.02, 0.4, 0.02, 0.02, 0.02):
            sim.link("far", delay_s=(delay_s, delay_s))
            winners.append((await buyer.delegate(Delivery(), Receipt)).courier)
            await sim.sleep(1.0)
        return winners

    assert Simulation(seed=1).run(scenario) == ["cheap", "dear", "dear", "cheap", "cheap"]


def test_a_bidder_that_is_slower_than_the_window_is_not_waited_for():
    async def scenario(sim):
        await sim.node("near", agents={"dear": Courier(10.0)})
        await sim.node("far", agents={"cheap": Courier(1.0)})
        buyer = await sim.node("buyer")
        sim.link("far", delay_s=(0.4, 0.4))
        await buyer.delegate(Delivery(), Receipt)
        for _ in range(3):
            await sim.sleep(1.0)
            started_s = sim.now()
            await buyer.delegate(Delivery(), Receipt)
            assert sim.now() - started_s < 0.1

    Simulation(seed=1).run(scenario)


def test_a_job_without_a_bid_waits_for_a_bidder_that_is_answering_earlier_calls():
    async def scenario(sim):
        await sim.node("town", agents={"only": Courier(1.0)})
        buyer = await sim.node("buyer")
        await buyer.delegate(Delivery(), Receipt)
        jobs = []
        for number, delay_s in enumerate((0.1, 0.3)):
            sim.link("town", delay_s=(delay_s, delay_s))
            jobs.append(asyncio.create_task(buyer.delegate(Delivery(number=number), Receipt, deadline_s=20)))
            await sim.sleep(0.15)
        return [receipt.number for receipt in await asyncio.gather(*jobs)]

    assert Simulation(seed=1).run(scenario) == [0, 1]


@pytest.mark.parametrize(("deadline_s", "waited_s"), [(5, 2.5), (600, 10.5)])
def test_a_job_without_a_bid_waits_for_a_silent_bidder_for_a_limited_time(deadline_s, waited_s):
    async def scenario(sim):
        await sim.node("town", agents={"only": Courier(1.0)})
        buyer = await sim.node("buyer")
        await buyer.delegate(Delivery(), Receipt)
        sim.freeze("town")
        started_s = sim.now()
        with pytest.raises(NoBids):
            await buyer.delegate(Delivery(), Receipt, deadline_s=deadline_s)
        sim.thaw("town")
        return sim.now() - started_s

    assert Simulation(seed=1).run(scenario) == pytest.approx(waited_s, abs=0.01)
