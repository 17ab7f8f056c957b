"""A caller learns that a run of a node has ended, even if another process has the same node name."""

import asyncio
from math import inf

import pytest

from agentbus import Agent, DeadlineExceeded, Message, Node, cooperative, lowest_bid, rpc
from agentbus.membership import Membership, local
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport

DEADLINE_S = 600.0


class Parcel(Message, package="runs"):
    pass


class Tour(Message, package="runs"):
    pass


class Receipt(Message, package="runs"):
    epoch: int


class Courier(Agent):
    """Works until `finish` is set."""

    def __init__(self, price=1.0):
        self.price = price
        self.bids = self.started = self.ended = 0
        self.finish = asyncio.Event()

    async def work(self, ctx):
        self.started += 1
        try:
            await self.finish.wait()
        finally:
            self.ended += 1
        return Receipt(epoch=ctx.epoch)

    @cooperative(Parcel, Receipt)
    async def deliver(self, parcel, ctx):
        return await self.work(ctx)

    @deliver.cost
    def delivery_cost(self, parcel):
        self.bids += 1
        return self.price

    @cooperative(Tour, Receipt)
    async def tour(self, tour, ctx):
        yield await self.work(ctx)

    @tour.cost
    def tour_cost(self, tour):
        self.bids += 1
        return self.price


async def request(node):
    return await node.request(Parcel(), Receipt, to="courier", timeout_s=DEADLINE_S)


async def gather(node):
    replies = await node.gather(Parcel(), Receipt, to=["courier"], timeout_s=DEADLINE_S)
    for error in replies.failures.values():
        raise error
    return replies[0].message


async def stream(node):
    async with node.stream(Tour(), Receipt, to="courier", timeout_s=DEADLINE_S) as answer:
        return await anext(answer)


async def job(node):
    return await node.delegate(Parcel(), Receipt, deadline_s=DEADLINE_S, patience_s=inf)


async def streaming_job(node):
    async with node.stream(Tour(), Receipt, award=lowest_bid(), timeout_s=DEADLINE_S) as answer:
        return await anext(answer)


CALLS = pytest.mark.parametrize("call", [request, gather, stream, job, streaming_job])


def second_process(sim, *agents):
    return Node(transport=MemoryTransport(sim.broker, name="second"), name="bike", agents=agents, seed=2)


@pytest.mark.sampled
@pytest.mark.parametrize("call", [request, gather, stream])
@pytest.mark.parametrize("works_s", [0.0, 2.0], ids=["before the first heartbeat", "after heartbeats"])
def test_call_fails_within_seconds_if_its_node_crashes_and_restarts(call, works_s):
    async def scenario(sim):
        await sim.node("bike", agents=[courier := Courier()])
        result = asyncio.create_task(call(await sim.node("desk")))
        await sim.until(lambda: courier.started)
        await sim.sleep(works_s)
        sim.crash("bike")
        crashed_s = sim.now()
        await sim.restart("bike")
        with pytest.raises(DeadlineExceeded):
            await result
        assert sim.now() - crashed_s < 5

    Simulation(seed=1).run(scenario)


@pytest.mark.sampled
@pytest.mark.parametrize("call", [job, streaming_job])
@pytest.mark.parametrize("works_s", [0.0, 2.0], ids=["before the first heartbeat", "after heartbeats"])
def test_job_starts_again_within_seconds_if_its_node_crashes_and_restarts(call, works_s):
    async def scenario(sim):
        await sim.node("bike", agents=[courier := Courier()])
        result = asyncio.create_task(call(await sim.node("desk")))
        await sim.until(lambda: courier.started)
        await sim.sleep(works_s)
        sim.crash("bike")
        successor = Courier()
        successor.finish.set()
        async with second_process(sim, successor) as node:
            assert (await asyncio.wait_for(result, 5)).epoch == node.epoch

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("call", [job, streaming_job])
def test_job_is_offered_again_at_once_if_its_only_bidder_restarts_before_the_award(call):
    async def scenario(sim):
        await sim.node("bike", agents=[courier := Courier()])
        result = asyncio.create_task(call(await sim.node("desk")))
        await sim.until(lambda: courier.bids)
        await sim.stop("bike")
        async with second_process(sim, successor := Courier()) as node:
            successor.finish.set()
            assert (await result).epoch == node.epoch
        assert sim.now() < 2

    Simulation(seed=1).run(scenario)


@pytest.mark.sampled
@CALLS
@pytest.mark.parametrize("membership", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("drains", [False, True])
def test_old_process_finishes_its_work_once_beside_a_new_process(call, membership, drains):
    def services():
        return [Membership(local())] if membership else []

    async def scenario(sim):
        old, new, rival = Courier(), Courier(), Courier(price=2.0)
        bike = await sim.node("bike", agents=[old, *services()], drain_s=60.0)
        await sim.node("van", agents={"rival": rival})
        desk = await sim.node("desk", agents=services())
        await sim.sleep(2)
        result = asyncio.create_task(call(desk))
        await sim.until(lambda: old.started)
        async with second_process(sim, new, *services()), asyncio.TaskGroup() as tasks:
            if drains:
                tasks.create_task(sim.stop("bike"))
            await sim.sleep(10)
            old.finish.set()
            assert (old.started, new.started, rival.started) == (1, 0, 0)
            assert (await result).epoch == bike.epoch

    Simulation(seed=1).run(scenario)


@pytest.mark.sampled
@pytest.mark.parametrize("call", [request, gather, job])
@pytest.mark.parametrize("works_s", [0.0, 2.0])
def test_blocked_old_process_is_awaited_although_a_new_process_answers(call, works_s):
    async def scenario(sim):
        old, new = Courier(), Courier()
        bike = await sim.node("bike", agents=[old])
        result = asyncio.create_task(call(await sim.node("desk")))
        await sim.until(lambda: old.started)
        await sim.sleep(works_s)
        sim.freeze("bike")
        async with second_process(sim, new):
            await sim.sleep(60)
            sim.thaw("bike")
            old.finish.set()
            assert (await result).epoch == bike.epoch
        assert (old.started, new.started) == (1, 0)

    Simulation(seed=1).run(scenario)


def test_handler_is_cancelled_if_its_caller_crashes_and_restarts():
    class Desk(Agent):
        @rpc(Receipt, Receipt)
        async def order(self, receipt, ctx):
            return await request(ctx)

    async def scenario(sim):
        bike = await sim.node("bike", agents=[courier := Courier()])
        await sim.node("office", agents=[Desk()])
        await bike.send(Receipt(), to="desk")
        await sim.until(lambda: courier.started)
        sim.crash("office")
        await sim.restart("office")
        await sim.sleep(5)
        assert courier.ended == 1

    Simulation(seed=1).run(scenario)
