"""A waiting run whose turn was taken over must leave its successor's stored wait alone."""

import asyncio

import pytest

from agentbus import Agent, Message, rpc
from agentbus._turns import _journal_writer
from agentbus._turns._codec import TurnWoken, WakeTurn
from agentbus._turns._parked_turns import ParkedTurns
from agentbus._turns._waiting import TurnWaiter
from agentbus.testing import Simulation


class Nap(Message, package="superseded"):
    pass


class Sleeper(Agent):
    @rpc(Nap, Nap, durable=True, concurrency=4)
    async def nap(self, request, ctx):
        yield request
        waiter = TurnWaiter(ctx)
        while True:
            await waiter.wait(1000)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "remedy"), [("freeze", "thaw"), ("pause", "resume"), ("disconnect", "reconnect")])
def test_former_run_does_not_store_its_wait_again(fault, remedy, monkeypatch):
    monkeypatch.setattr(_journal_writer, "LOOK_S", 1000.0)  # The periodic check must lose the race.

    async def scenario(sim):
        await sim.node("former", agents=[Sleeper()])
        web = await sim.node("web")
        sim.link(delay_s=(0.01, 0.01))
        async with web.stream(Nap(), Nap, to="sleeper") as parts:
            await anext(parts)
        await sim.sleep(1)
        await sim.node("successor", agents=[Sleeper()])
        getattr(sim, fault)("former")
        await sim.sleep(40)
        getattr(sim, remedy)("former")
        await sim.sleep(10)
        return [event.source for event in sim.log.find("store") if ".parked." in event.subject]

    assert Simulation(seed=1).run(scenario) == ["former", "successor", "successor"]  # The successor deletes and stores.


class Gatekeeper(Agent):
    """With one slot, its waiting turn is parked."""

    def __init__(self, is_open, before_wait=None):
        self.is_open = is_open
        self.before_wait = before_wait

    @rpc(Nap, Nap, durable=True, concurrency=1)
    async def nap(self, request, ctx):
        yield request
        waiter = TurnWaiter(ctx)
        if self.before_wait and ctx.delivery.attempt == 1:
            await self.before_wait(waiter)
        while not self.is_open.is_set():
            await waiter.wait()


@pytest.mark.parametrize("write", ["register", "unregister"])
def test_delayed_write_of_a_former_run_does_not_hide_a_parked_turn(write, monkeypatch):
    async def scenario(sim):
        original = getattr(ParkedTurns, write)

        async def stall(*arguments):
            monkeypatch.undo()
            sim.freeze("former")
            return await original(*arguments)

        async def work_after_a_wait(waiter):
            await waiter.wait()
            await sim.sleep(100)

        monkeypatch.setattr(ParkedTurns, write, stall)
        is_open = asyncio.Event()
        await sim.node("former", agents=[Gatekeeper(is_open, work_after_a_wait)])
        web = await sim.node("web")
        async with web.stream(Nap(), Nap, to="gatekeeper") as parts:
            await sim.sleep(1)
        await sim.node("successor", agents=[Gatekeeper(is_open)])
        await sim.sleep(40)
        sim.thaw("former")
        await sim.sleep(20)
        is_open.set()
        await web.request(WakeTurn(id=parts.id), TurnWoken, to="gatekeeper")
        await sim.sleep(20)
        return (await web.turn_state(parts.id, Nap)).status

    assert Simulation(seed=1).run(scenario) == "completed"
