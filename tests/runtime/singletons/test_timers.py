"""The timers of a singleton do not see a state that an outage has left behind."""

import asyncio

import pytest

from agentbus import Agent, Backoff, Context, Node, every, on, on_start
from agentbus.errors import Busy, ConfigurationError
from agentbus.testing import Simulation
from harness.waiting import until

from .journal import Journal, slowly, start
from .till import Booked, Fare, PlainTill, Till, booked, logged, pay


class Watching(Journal):
    def __init__(self, seen, before=slowly):
        super().__init__(before)
        self.seen = seen

    @every(0.1, immediately=True)
    async def watch(self, ctx: Context) -> None:
        self.seen.append(len(self.numbers))


class Stateless(Agent):
    singleton = True

    def __init__(self, seen, before=slowly, database=None):
        self.seen, self.before, self.numbers = seen, before, set() if database is None else database

    @on(Fare, durable="till", backoff=Backoff(first_s=1.0, max_s=1.0))
    async def book(self, fare: Fare, ctx: Context) -> None:
        await self.before(self, fare, ctx)
        self.numbers.add(fare.number)

    watch = Watching.watch


both_kinds = pytest.mark.parametrize("kind", [Watching, Stateless])


@pytest.mark.slow
@both_kinds
async def test_first_tick_follows_the_backlog(url, kind):
    seen = []
    async with Node(url) as node:
        await pay(node, range(300))
        await node.add(kind(seen, lambda *_: asyncio.sleep(0)))
        await until(lambda: seen)
    assert seen[0] == 300


async def reconnect(sim, web):
    await pay(web, range(100))
    sim.crash("broker")
    await sim.restart("broker")


async def block_the_loop(sim, web):
    await pay(web, range(100))
    asyncio.get_running_loop().virtual.now += 1


async def stall_the_link(sim, web):
    sim.freeze("a")
    await pay(web, range(100))
    await sim.sleep(2.2)
    asyncio.get_running_loop().call_later(4, sim.thaw, "a")


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("outage", [reconnect, block_the_loop, stall_the_link])
def test_timers_wait_again_after_an_outage(kind, outage):
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await start(sim, "a", kind(seen))
        await sim.sleep(3.03)
        await outage(sim, web)
        seen.clear()
        await sim.sleep(50)
        assert set(seen) == {100}

    Simulation().run(scenario)


def test_timers_wait_while_events_arrive_but_the_node_cannot_send():
    async def confirm(_till, _fare, ctx):
        await ctx.publish(Booked(), durable=True)

    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await start(sim, "a", Watching(seen, confirm))
        await sim.sleep(3)
        sim.link("a", "broker", delay_s=(8.0, 8.0))
        await pay(web, range(22), 0.1)
        seen.clear()
        await pay(web, range(22, 50), 0.1)
        sim.link("a", "broker")
        await sim.sleep(10)
        assert set(seen) == {50}

    Simulation().run(scenario)


@pytest.mark.parametrize("saves", [False, True])
def test_timers_wait_while_the_broker_does_not_acknowledge_a_handlers_write(saves):
    async def scenario(sim):
        async def confirm(till, fare, ctx):
            if fare.number == 0:
                sim.storage_faults(late_write=1.0, delay_s=(8.0, 8.0))
                asyncio.get_running_loop().call_later(0.01, sim.storage_faults)
            await (till.save_checkpoint(ctx) if saves else ctx.publish(Booked(), durable=True))

        seen, web = [], await start(sim, "web")
        await start(sim, "a", Watching(seen, confirm))
        await sim.sleep(3.3)
        await pay(web, range(30), 0.1)
        seen.clear()
        await sim.sleep(10)
        assert set(seen) == {30}

    Simulation().run(scenario)


@pytest.mark.slow
def test_busy_singleton_catches_up_completely_after_a_long_outage():
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, range(200))
        await start(sim, "a", Watching(seen))
        published = 200
        while not seen:
            await pay(web, [published := published + 1], 0.05 / 0.8)
        assert published - seen[0] <= 15

    Simulation().run(scenario)


@pytest.mark.slow
def test_timers_wait_for_the_retries_of_the_previous_holder():
    async def scenario(sim):
        async def time_out(*_):
            if sim.now() < 60:
                await asyncio.sleep(4)
                raise TimeoutError

        seen, web = [], await start(sim, "web")
        await start(sim, "a", Watching([], time_out))
        await pay(web, range(10))
        await sim.sleep(20)
        await sim.stop("a")
        await pay(web, range(10, 15))
        await start(sim, "b", Watching(seen, time_out))
        await sim.sleep(60)
        assert set(seen) == {15}

    Simulation().run(scenario)


def test_caught_up_does_not_wait_again_for_an_ordinary_backlog():
    async def scenario(sim):
        web = await start(sim, "a", Journal(slowly))
        await booked(web)
        await sim.sleep(10)
        await pay(web, range(20))
        assert (await booked(web)).numbers == []

    Simulation().run(scenario)


def test_timer_runs_once_at_the_end_of_a_catch_up():
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, range(20))
        await start(sim, "a", Watching(seen))
        await sim.until(lambda: seen)
        await sim.sleep(0.05)
        assert seen == [20]

    Simulation().run(scenario)


def test_stateless_standby_waits_for_the_events_that_the_dead_holder_had_fetched():
    async def scenario(sim):
        seen, database, web = [], set(), await start(sim, "web")
        await start(sim, "a", Stateless([], database=database))
        await start(sim, "b", Stateless(seen, database=database))
        await pay(web, range(20))
        await sim.sleep(0.2)
        sim.crash("a")
        await sim.sleep(40)
        assert set(seen) == {20}

    Simulation().run(scenario)


@pytest.mark.slow
@both_kinds
def test_events_that_are_stored_during_a_long_catch_up_are_included(kind):
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, range(700))
        await start(sim, "a", kind(seen))
        await sim.sleep(20)
        await pay(web, range(700, 750))
        await sim.sleep(20)
        assert set(seen) == {750}
        assert not logged(sim, "warning")

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "ticks"), [(Watching, 1), (Stateless, 15)])
def test_permanent_overload_does_not_stop_the_timers(kind, ticks):
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, range(20))
        await start(sim, "a", kind(seen))
        await pay(web, range(20, 420), 0.025)
        assert len(seen) >= ticks  # A transaction never overtakes the backlog.

    Simulation().run(scenario)


@pytest.mark.parametrize(("kind", "sizes"), [(Watching, set()), (Stateless, {4})])
def test_event_that_waits_for_a_retry_holds_back_only_the_timers_of_an_agent_with_state(kind, sizes):
    async def fail_once(_, fare, ctx):
        if fare.number == 0:
            raise OSError("the bank is down")

    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, range(5))
        await start(sim, "a", kind(seen, fail_once))
        await sim.sleep(0.5)
        assert set(seen) == sizes

    Simulation().run(scenario)


def test_timers_without_state_start_with_one_warning_after_30_s_without_progress():
    async def scenario(sim):
        seen, web = [], await start(sim, "web")
        await pay(web, [0])
        await start(sim, "a", Stateless(seen, lambda *_: asyncio.Event().wait()))
        await sim.sleep(29)
        assert not seen
        await sim.sleep(41)
        assert len(seen) >= 390
        assert sum("no progress" in text for text in logged(sim, "warning")) == 1

    Simulation().run(scenario)


def test_request_that_waits_for_the_backlog_does_not_delay_a_stop():
    async def scenario(sim):
        web = await start(sim, "web")
        await pay(web, range(200))
        await start(sim, "a", Journal(slowly))
        asking = asyncio.create_task(booked(web))
        await sim.sleep(1)
        await sim.stop("a")
        with pytest.raises(Busy, match="before it has handled its backlog"):
            await asking
        assert sim.now() < 2

    Simulation().run(scenario)


@pytest.mark.slow
def test_commits_do_not_wait_for_the_end_of_the_backlog():
    async def scenario(sim):
        web = await start(sim, "web")
        await pay(web, range(200))
        await start(sim, "a", Watching([]))
        await start(sim, "b", successor := Journal(lambda *_: asyncio.Event().wait()))
        await sim.sleep(7)
        sim.crash("a")
        await sim.sleep(4)
        assert len(successor.numbers) >= 99

    Simulation().run(scenario)


@pytest.mark.parametrize("base", [Till, PlainTill])
def test_caught_up_refuses_a_hook_and_returns_at_once_in_a_durable_handler(base):
    refusals = []

    class Impatient(base):
        @on_start
        async def begin(self, ctx: Context) -> None:
            with pytest.raises(ConfigurationError, match="Call it in a request handler") as refusal:
                await ctx.caught_up()
            refusals.append(refusal)

    async def scenario(sim):
        await pay(node := await start(sim, "a", Impatient(lambda _till, _fare, ctx: ctx.caught_up())), [0], 1)
        assert (await booked(node)).numbers == [0]

    Simulation().run(scenario)
    assert len(refusals) == 1


@pytest.mark.parametrize("period_s", [0.1, 2.0])
def test_tick_that_has_waited_for_a_handler_does_not_start_while_the_node_is_disconnected(period_s):
    ticks = []

    class Ticking(Till):
        @every(period_s)
        async def tick(self, ctx: Context) -> None:
            ticks.append(ctx.now())

    async def scenario(sim):
        node = await start(sim, "a", Ticking(lambda *_: asyncio.sleep(0.3)))
        await sim.sleep(1.85)
        await pay(node, [0], 0.2)
        sim.crash("broker")
        ticks.clear()
        await sim.sleep(5)
        assert not ticks
        sim.crash("a")

    Simulation().run(scenario)
