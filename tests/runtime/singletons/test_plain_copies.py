"""A `CheckpointedAgent` that is not a singleton has one holder too, and commits each event."""

import pytest

from agentbus import Context, Supervision, every, on, rpc
from agentbus.testing import Simulation

from .journal import Tip, start
from .till import Ask, Booked, Fare, PlainTill, booked, logged, pay, state_of


def test_events_survive_a_crash():
    async def scenario(sim):
        rider = await sim.node("rider")
        await sim.node("a", agents={"till": PlainTill()})
        await pay(rider, range(20), 0.4)
        sim.crash("a")
        await sim.restart("a")
        await sim.sleep(40)
        assert (await booked(rider)).numbers == list(range(20))

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("mailbox", [1, 2, 10, 256])
def test_small_mailbox_does_not_stop_deliveries(mailbox):
    class Narrow(PlainTill):
        checkpoint_every_s = 3600.0

        @on(Fare, durable="till", mailbox=mailbox)
        async def book(self, fare: Fare, ctx: Context) -> None:
            self.numbers.append(fare.number)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": Narrow()})
        await pay(node, range(300))
        await sim.sleep(0.5)
        assert list((await booked(node)).numbers) == list(range(300))

    Simulation().run(scenario)


def test_event_whose_handler_has_saved_is_not_repeated():
    async def save(till, fare, ctx):
        await till.save_checkpoint(ctx)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": PlainTill(after=save)})
        await pay(node, [1])
        await sim.sleep(0.1)
        sim.crash("a")
        node = await sim.restart("a")
        await sim.sleep(40)
        assert list((await booked(node)).numbers) == [1]

    Simulation().run(scenario)


class Supervised(PlainTill):
    supervision = Supervision(max_restarts=100)


@pytest.mark.slow
@pytest.mark.parametrize("healing", [False, True])
def test_second_copy_stands_by_until_the_first_has_stopped(healing):
    async def scenario(sim):
        old = await sim.node("old", agents={"till": Supervised()}, healing=healing)
        await pay(old, range(10))
        await sim.sleep(6)
        new = await sim.node("new", agents={"till": Supervised()})
        await pay(old, range(10, 50), 0.3)
        await sim.sleep(60)
        assert (state_of(old), state_of(new)) == ("running", "standby")
        await sim.stop("old")
        replies = [await booked(new) for _ in range(10)]
        assert {reply.node for reply in replies} == {"new"}
        assert replies[0].numbers == list(range(50))
        assert not logged(sim, "error")

    Simulation().run(scenario)


def test_copy_that_finds_a_newer_copy_during_its_restart_stands_by():
    async def scenario(sim):
        old = await sim.node("old", agents={"till": Supervised()})
        await sim.sleep(6)
        sim.disconnect("old")
        new = await sim.node("new", agents={"till": PlainTill()})
        sim.reconnect("old")
        await sim.sleep(1)
        old.cells["till"].failed("book", ValueError("a bug"))
        await pay(new, range(5), 3)
        assert (state_of(old), state_of(new)) == ("standby", "running")
        assert (await booked(new)).numbers == list(range(5))

    Simulation().run(scenario)


class Recording(PlainTill):
    """Lists the size of the state that each kind of work has seen."""

    def __init__(self, seen):
        super().__init__(lambda *_: self.record("durable event"))
        self.seen = seen

    async def record(self, work):
        self.seen.append((work, len(self.numbers)))

    @on(Tip)
    async def tip(self, tip: Tip, ctx: Context) -> None:
        await self.record("event")

    @rpc(Ask, Booked)
    async def total(self, ask: Ask, ctx: Context) -> Booked:
        await self.record("request")
        return Booked()

    @every(1.0)
    async def tick(self, ctx: Context) -> None:
        await self.record("tick")


WORK = {"request": booked, "event": lambda node: node.publish(Tip()), "durable event": lambda node: pay(node, [1])}


@pytest.mark.parametrize("replaced", [True, False])
@pytest.mark.parametrize("work", WORK)
def test_returning_copy_works_only_with_the_state_of_its_replacement(work, replaced):
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        old = await start(sim, "a", Recording(seen))
        await sim.sleep(7)
        sim.freeze("a")
        await sim.sleep(5)
        if replaced:
            new = await start(sim, "b", PlainTill())
            await sim.until(lambda: state_of(new) == "running")
            await pay(web, [0], 1)
            await sim.stop("b")
        seen.clear()
        sim.thaw("a")
        await sim.sleep(1)
        await WORK[work](web)
        await sim.sleep(2)
        assert (work, int(replaced)) in seen
        assert min(size for _, size in seen) == int(replaced)
        assert (state_of(old), old.not_ready) == ("running", "")

    Simulation().run(scenario)


def test_agent_behind_a_very_slow_link_keeps_working():
    async def scenario(sim):
        web = await start(sim, "web")
        await start(sim, "a", Recording(seen := []))
        sim.link("a", delay_s=(1.0, 1.0))
        for _ in range(20):
            await sim.sleep(1)
            await web.publish(Tip())
        await sim.sleep(1.1)
        assert seen.count(("event", 0)) == 20
        sim.crash("a")

    Simulation().run(scenario)
