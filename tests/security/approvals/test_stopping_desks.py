"""A desk that is stopping leaves the calls of other desks alone."""

import asyncio

import pytest
from google.protobuf.empty_pb2 import Empty

from agentbus import Agent, rpc

from .refunds import EFFECTS, assistant, decide_all, desk, leave_waiting, outcome
from .test_parked_turns import simulated


class SlowToStop(Agent):
    @rpc(Empty, Empty)
    async def work(self, request, ctx):
        return await asyncio.sleep(80, request)


@pytest.mark.parametrize("others", ["b", "bc"])
@simulated
async def test_desks_that_stop_together_do_not_take_calls_from_each_other(sim, others):
    await sim.node("a", agents=[assistant(), desk(), SlowToStop()], drain_s=90)
    customer = await sim.node("customer")
    turn = await leave_waiting(customer)
    for name in others:
        await sim.node(name, agents=[desk(), SlowToStop()], drain_s=90)
    sim.link(delay_s=(0.05, 0.05))  # An endless exchange would otherwise stop the virtual time.
    work = asyncio.create_task(customer.gather(Empty(), Empty, timeout_s=85))
    await sim.sleep(1)
    await asyncio.gather(work, *map(sim.stop, ["a", *others]))

    await sim.node("successor", agents=[assistant(), desk()])
    await sim.sleep(40)
    assert [entry["node"] for entry in sim.logs if "took over a pending" in entry["event"]] == ["successor"]
    assert await decide_all(customer) == 1
    assert await outcome(customer, turn, within_s=60) == "done"
    assert EFFECTS == ["refund"]
