"""An interrupted attempt counts against a turn only if it has finished no step."""

import asyncio

import pytest

from agentbus import Agent, HandlerFailed, Message, rpc
from agentbus._turns import _parked_turns
from agentbus._turns._detached_requests import DetachedRequests
from agentbus.storage.turns import TurnInterrupted
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall

pytestmark = pytest.mark.slow


class Climb(Message, package="interrupted"):
    steps: int = 0


class Climber(Agent):
    def __init__(self, started):
        self.started = started

    @rpc(Climb, Climb, durable=True)
    async def climb(self, climb, ctx):
        for number in range(climb.steps):
            await ctx.step(f"step {number}", self.step, ctx)
        return climb

    async def step(self, ctx):
        self.started.append(ctx.node)
        await asyncio.sleep(2)


async def climb_with_faults(sim, fault, *, steps_between):
    """Interrupt a turn twelve times, each time after `steps_between` steps have finished."""
    started = []
    for name in "ab":
        await sim.node(name, agents=[Climber(started)])
    web = await sim.node("web")
    reply = asyncio.create_task(web.request(Climb(steps=30), Climb, to="climber", id="7", timeout_s=3000))
    for _ in range(12):
        await sim.until(lambda: len(started) > steps_between or reply.done(), timeout_s=200, every_s=0.5)
        if reply.done():
            break
        host = started[-1]
        await sim.sleep(0.5)
        started.clear()
        if fault == "crash":
            sim.crash(host)
            await sim.restart(host)
        else:
            sim.disconnect(host, silent=True)
            await sim.sleep(12)
            sim.reconnect(host)
    return await reply


@pytest.mark.parametrize("fault", ["crash", "stall"])
@simulated
async def test_turn_that_progresses_outlasts_twelve_interruptions(sim, fault):
    assert (await climb_with_faults(sim, fault, steps_between=1)).steps == 30


@simulated
async def test_turn_without_progress_fails(sim):
    with pytest.raises(HandlerFailed, match="too many processes have died"):
        await climb_with_faults(sim, "crash", steps_between=0)


@simulated
async def test_turn_that_crashes_after_each_step_fails_eventually(sim, monkeypatch):
    monkeypatch.setattr(_parked_turns, "MAX_FORGIVEN_DELIVERIES", 2)
    with pytest.raises(HandlerFailed, match="too many processes have died"):
        await climb_with_faults(sim, "crash", steps_between=1)


@simulated
async def test_caller_learns_that_its_turn_may_not_have_been_accepted(sim):
    host = await sim.node("host", agents=[Climber([])])
    web = await sim.node("web")
    acceptance = HeldCall(host.bus.shared(DetachedRequests), "detach")
    reply = asyncio.create_task(web.request(Climb(), Climb, to="climber", timeout_s=200))
    await acceptance.reached()
    await sim.sleep(0.1)
    sim.crash("host")
    with pytest.raises(TurnInterrupted, match="has not confirmed the turn"):
        await reply
