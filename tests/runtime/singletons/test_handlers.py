"""The durable handlers of a singleton commit each event once, whatever else they wait for."""

import asyncio

from agentbus import Backoff, Context, every, on
from agentbus.testing import Simulation

from .till import Fare, Till, booked, logged, pay


async def booked_after_a_crash(sim, standby):
    """Return what the standby finds in the checkpoint, before it can repeat a slow handler."""
    sim.crash("a")
    await sim.sleep(2.5)
    return list((await booked(standby)).numbers)


def test_two_handlers_of_one_type_each_get_every_event():
    class Billing(Till):
        @on(Fare, durable="billing", backoff=Backoff(first_s=0.1))
        async def bill(self, fare: Fare, ctx: Context) -> None:
            await asyncio.sleep(0.5)
            if (fare.number, ctx.delivery.attempt) == (1, 1):
                raise OSError("the bank is down")
            self.numbers.append(-fare.number)

    async def scenario(sim):
        _, standby = [await sim.node(name, agents={"till": Billing()}) for name in "ab"]
        await pay(standby, range(1, 21))
        await sim.sleep(7)
        sim.crash("a")
        await sim.sleep(20)
        assert sorted((await booked(standby)).numbers) == [number for number in range(-20, 21) if number]

    Simulation().run(scenario)


def test_saves_continue_after_a_handler_has_awaited_a_cancelled_task():
    handled = []

    async def await_cancelled(till, fare, ctx):
        handled.append(ctx.node)
        if len(handled) == 1:
            cancelled = asyncio.get_running_loop().create_future()
            cancelled.cancel()
            await cancelled

    async def scenario(sim):
        _, standby = [await sim.node(name, agents=[Till(await_cancelled)]) for name in "ab"]
        await pay(standby, [1])
        await sim.sleep(8)
        assert await booked_after_a_crash(sim, standby) == [1]
        assert handled == ["a", "a"]

    Simulation().run(scenario)


def test_waiting_events_survive_a_pause_that_is_longer_than_ack_wait_s():
    class Impatient(Till):
        @on(Fare, durable="till", ack_wait_s=3)
        async def book(self, fare: Fare, ctx: Context) -> None:
            await asyncio.sleep(0.2)
            self.numbers.append(fare.number)

    async def scenario(sim):
        rider = await sim.node("rider")
        await sim.node("a", agents={"till": Impatient()})
        await pay(rider, range(10))
        await sim.sleep(0.3)
        asyncio.get_running_loop().virtual.now += 5  # as if the event loop had been blocked
        await sim.sleep(4)
        assert list((await booked(rider)).numbers) == list(range(10))

    Simulation().run(scenario)


def test_timer_can_save_under_a_lock_that_a_handler_needs():
    class Locking(Till):
        def __init__(self):
            super().__init__(lambda *_: self.lock.acquire())
            self.lock = asyncio.Lock()

        @every(3600, immediately=True)
        async def recount(self, ctx: Context) -> None:
            async with self.lock:
                await asyncio.sleep(1)
                await self.save_checkpoint(ctx)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": Locking()})
        await sim.sleep(0.1)
        await pay(node, [1])
        await sim.sleep(35)
        assert list((await booked(node)).numbers) == [1]
        assert not logged(sim, "error")

    Simulation().run(scenario)
