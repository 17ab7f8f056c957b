"""Repeated requests while confirmed reads are slow, as on an idle cluster with identities, or other reads are stale."""

import asyncio

import pytest

from agentbus import Agent, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus.errors import HandlerFailed, Refused
from agentbus.transports.memory._transport import MemoryTransport
from tests.entities.journal import simulated

from .test_repeated_requests import Order, Reply, Script, order, shop

HEARTBEAT_S = 1.0


@pytest.fixture
def slow_confirmation(monkeypatch):
    read = MemoryTransport.last_confirmed

    async def after_heartbeat(*arguments, **options):
        await asyncio.sleep(HEARTBEAT_S)
        return await read(*arguments, **options)

    monkeypatch.setattr(MemoryTransport, "last_confirmed", after_heartbeat)


async def unfinished(node):
    return [each.state for each in await (await TurnFinder.open(node)).unfinished()]


@pytest.mark.usefixtures("slow_confirmation")
@simulated
async def test_completed_turn_answers_a_repetition_without_a_confirmed_read(sim):
    node = await sim.node("host", agents=[shop(Script().step)])
    assert await order(node, id="7") == "1"
    async with asyncio.timeout(HEARTBEAT_S / 2):
        assert await order(node, id="7") == "1"


@simulated
async def test_stale_reads_neither_repeat_work_nor_return_a_superseded_failure(sim):
    runs = []

    async def fail_once(ctx):
        runs.append(ctx.message_id)
        if len(runs) == 1:
            raise ValueError("a bug")
        return len(runs)

    node = await sim.node("host", agents=[shop(fail_once)])
    sim.storage_faults(stale_read=1.0)
    with pytest.raises(HandlerFailed):
        await order(node, id="7")
    await sim.sleep(8)
    for _ in range(10):
        assert await order(node, id="7") == "2"
        await sim.sleep(2)
    assert len(runs) == 2


@pytest.mark.parametrize("how", ["cancel", "crash"])
@pytest.mark.usefixtures("slow_confirmation")
@simulated
async def test_interrupted_repetition_is_not_listed_as_a_turn(sim, how):
    await sim.node("host", agents=[shop(lambda ctx: ctx.step("pack", asyncio.sleep, 60))])
    web = await sim.node("web")
    for wait_s in (3, HEARTBEAT_S / 2):
        request = asyncio.ensure_future(order(web, id="7"))
        await sim.sleep(wait_s)
        request.cancel()
    if how == "crash":
        sim.crash("host")
    await sim.sleep(10)
    assert await unfinished(web) == ["running"]


@simulated
async def test_refused_repetition_is_not_listed_as_a_turn(sim):
    node = await sim.node("host", agents=[shop(Script().step)])
    await order(node, id="7")
    with pytest.raises(Refused):
        await order(node, amount=2, id="7")
    assert await unfinished(node) == []


@simulated
async def test_accepted_request_with_an_id_is_listed_as_queued(sim):
    class Shop(Agent):
        @rpc(Order, Reply, durable=True, concurrency=1)
        async def sell(self, _, ctx):
            await ctx.step("pack", asyncio.sleep, 2)
            return Reply()

    node = await sim.node("host", agents=[Shop()])
    replies = asyncio.gather(order(node, id="7"), order(node, id="8"))
    await sim.sleep(1)
    assert sorted(await unfinished(node)) == ["running", "waiting"]
    await replies
