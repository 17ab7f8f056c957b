"""Each durable event changes the saved state of a singleton exactly once."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import AgentBusError, Context, Supervision, on, on_start, rpc
from agentbus.entities import _machine
from agentbus.testing import Simulation

from .till import Fare, PlainTill, Till, booked, logged, pay


class SlowToStart(Till):
    @on_start
    async def load_model(self, ctx: Context) -> None:
        await asyncio.sleep(11)


def test_event_that_waits_for_a_retry_survives_a_crash_and_is_not_overtaken():
    async def refuse_on_a(till, fare, ctx):
        if fare.number == 1 and ctx.node == "a":
            raise OSError("the bank is down")

    async def scenario(sim):
        _, standby = [await sim.node(name, agents=[Till(refuse_on_a)]) for name in "ab"]
        await pay(standby, range(4))
        await sim.sleep(7)
        sim.crash("a")
        await sim.sleep(4)
        assert list((await booked(standby)).numbers) == [0, 1, 2, 3]

    Simulation().run(scenario)


def test_handler_that_a_stop_cancels_leaves_no_half_event_in_the_checkpoint():
    async def hang_on_a(till, fare, ctx):
        await asyncio.sleep(60 if (fare.number, ctx.node) == (2, "a") else 0)

    async def scenario(sim):
        _, standby = [await sim.node(name, agents=[Till(after=hang_on_a)]) for name in "ab"]
        await pay(standby, range(4))
        await sim.sleep(12)
        await sim.stop("a")
        await sim.sleep(1)
        assert list((await booked(standby)).numbers) == [0, 1, 2, 3]

    Simulation().run(scenario)


class TillWithRequests(Till):
    @rpc(Fare, Fare)
    async def book_now(self, fare: Fare, ctx: Context) -> Fare:
        self.numbers.append(fare.number)
        return fare


@pytest.mark.parametrize("drain_s", [5, 15])
def test_stop_during_a_handler_loses_neither_confirmed_nor_waiting_requests(drain_s):
    async def scenario(sim):
        slow = TillWithRequests(after=lambda *_: asyncio.sleep(12))
        await sim.node("a", agents={"till": slow}, drain_s=drain_s)
        standby = await sim.node("b", agents={"till": TillWithRequests()})
        await standby.request(Fare(number=0), Fare, to="till")
        await pay(standby, [1], 0.2)
        request = asyncio.create_task(standby.request(Fare(number=2), Fare, to="till", timeout_s=30))
        await sim.sleep(0.2)
        await sim.stop("a")
        await request
        assert list((await booked(standby)).numbers) == [0, 1, 2]
        assert not logged(sim, "error")

    Simulation().run(scenario)


@pytest.mark.parametrize("then", ["crash", "raise"])
def test_save_in_a_durable_handler_commits_its_event(then):
    handled = []

    async def scenario(sim):
        async def save(till, fare, ctx):
            handled.append(fare.number)
            await asyncio.wait_for(till.save_checkpoint(ctx), 10)
            if fare.number == 1 and then == "raise":
                raise RuntimeError("after the save")
            if fare.number == 1:
                asyncio.get_running_loop().call_soon(sim.crash, ctx.node)
                await asyncio.sleep(1)

        _, standby = [await sim.node(name, agents=[Till(after=save)]) for name in "ab"]
        await pay(standby, range(3))
        await sim.sleep(10)
        assert list((await booked(standby)).numbers) == handled == [0, 1, 2]

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("base", "how", "max_deliver"),
    [
        (Till, "crash", None),
        (Till, "supervision", None),
        (Till, "crash", 3),
        (SlowToStart, "crash", None),
        (Till, "crash", 1),
        (PlainTill, "crash", None),
        (PlainTill, "crash", 1),
    ],
)
def test_deadly_event_becomes_the_only_dead_letter(base, how, max_deliver):
    class Supervised(base):
        supervision = Supervision(max_restarts=100, max_backoff_s=0.5)

        @on(Fare, durable="till", max_deliver=max_deliver, ack_wait_s=3)
        async def book(self, fare: Fare, ctx: Context) -> None:
            await super().book(fare, ctx)

    async def scenario(sim):
        crashed = []

        def crash(name):
            sim.crash(name)
            crashed.append(name)

        async def die(till, fare, ctx):
            if fare.number == 20 and how == "supervision":
                raise ValueError("deadly")
            if fare.number == 20:
                asyncio.get_running_loop().call_soon(crash, ctx.node)
                await asyncio.sleep(1)

        rider = await sim.node("rider")
        for name in "a" if base is PlainTill else "ab":
            await sim.node(name, agents={"till": Supervised(die)})
        await pay(rider, range(40))
        for _ in range(150 if base is SlowToStart else 60):
            await sim.sleep(1)
            while crashed:
                with suppress(AgentBusError):
                    await sim.restart(crashed.pop())
        assert sorted((await booked(rider)).numbers) == [number for number in range(40) if number != 20]
        assert len(await rider.dead_letters.ls()) == 1

    Simulation().run(scenario)


def test_next_holder_does_not_handle_a_dead_letter():
    async def fail_on_a(till, fare, ctx):
        if ctx.node == "a":
            raise ValueError("broken")

    class Rare(Till):
        checkpoint_every_s = 3600.0

    async def scenario(sim):
        _, standby = [await sim.node(name, agents={"till": Rare(fail_on_a)}) for name in "ab"]
        await pay(standby, [7])
        await sim.sleep(10)
        (letter,) = await standby.dead_letters.ls()
        sim.crash("a")
        await sim.sleep(5)
        await standby.dead_letters.retry(letter.number)
        await sim.sleep(1)
        assert list((await booked(standby)).numbers) == [7]

    Simulation().run(scenario)


@pytest.mark.slow
def test_dead_letter_that_is_sent_back_counts_once():
    broken = [True]

    async def fail(till, fare, ctx):
        if broken:
            raise ValueError("broken")

    async def scenario(sim):
        _, standby = [await sim.node(name, agents=[Till(fail)]) for name in "ab"]
        await pay(standby, [7])
        await sim.sleep(30)
        (letter,) = await standby.dead_letters.ls()
        broken.clear()
        await standby.dead_letters.retry(letter.number)
        await sim.sleep(7)
        sim.crash("a")
        await sim.sleep(40)
        assert list((await booked(standby)).numbers) == [7]

    Simulation().run(scenario)


@pytest.mark.extended
def test_backlog_beyond_the_read_ahead_is_reported_and_handled_in_order(monkeypatch):
    monkeypatch.setattr(_machine, "READ_AHEAD_BYTES", 100_000)

    async def slowly(till, fare, ctx):
        await asyncio.sleep(0.01)

    async def scenario(sim):
        node = await sim.node("a")
        await pay(node, range(1500))
        await node.add(Till(slowly))
        await sim.sleep(2.5)
        assert node.agent_statistics("till").entity.backlog in range(1200, 1400)
        await sim.sleep(20)
        assert list((await booked(node)).numbers) == list(range(1500))
        assert node.agent_statistics("till").entity.backlog == 0

    Simulation().run(scenario)


def test_new_singleton_continues_where_the_plain_agent_stopped():
    async def slowly(till, fare, ctx):
        await asyncio.sleep(0.1)

    async def scenario(sim):
        rider = await sim.node("rider")
        await sim.node("old", agents={"till": PlainTill(slowly)})
        await pay(rider, range(30))
        await sim.sleep(1.05)
        await sim.stop("old")
        await pay(rider, range(30, 40))
        await sim.node("new", agents=[Till()])
        await sim.sleep(1)
        assert list((await booked(rider)).numbers) == list(range(40))

    Simulation().run(scenario)


def test_new_singleton_continues_the_retries_of_a_crashed_plain_agent():
    async def refuse(till, fare, ctx):
        if fare.number == 1:
            raise OSError("the bank is down")

    async def scenario(sim):
        await pay(await sim.node("old", agents={"till": PlainTill(refuse)}), range(3))
        await sim.sleep(6)
        sim.crash("old")
        node = await sim.node("new", agents=[Till()])
        await sim.sleep(5)
        assert list((await booked(node)).numbers) == [0, 1, 2]

    Simulation().run(scenario)
