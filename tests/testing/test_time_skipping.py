"""`Simulation.skip` gives the results of `sleep` without simulating the idle seconds."""

import asyncio
from datetime import timedelta
from functools import cache
from math import inf, nan

import pytest

from agentbus import Agent, Context, DeadlineExceeded, Message, every, lifespan, on, rpc
from agentbus.aggregation import Aggregator
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.errors import ConfigurationError
from agentbus.faults import PeerEvent, PeerEventKind
from agentbus.membership import Membership
from agentbus.messaging._durable._durable_stream_monitor import LOOK_S
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.storage.leases import Holder, LeaseConfig, Leases
from agentbus.testing import Simulation, explore
from agentbus.testing._virtual_time import EPOCH_S

HOUR_S = 3600
DAY_S = 24 * HOUR_S
SLOW = pytest.mark.slow


class Task(Message, package="tests.skip"):
    key: str
    seconds: float = 0
    times: int = 0


class Ring(Message, package="tests.skip"):
    pass


class Rang(Message, package="tests.skip"):
    key: str


class Journal:
    """Records what has happened, and when."""

    def __init__(self, sim):
        self.sim = sim
        self.names = []
        self.times = []

    def add(self, name=""):
        self.names.append(name)
        self.times.append(self.sim.now())


class Alarms(Entity):
    state = Task

    def __init__(self, journal):
        self.journal = journal

    @on(Task, key="key")
    async def start(self, task: Task, ctx: EntityContext[Task]) -> None:
        ctx.state = task
        ctx.remind("ring", Ring(), after_s=task.seconds)

    @reminder(Ring)
    async def ring(self, ring: Ring, ctx: EntityContext[Task]) -> None:
        self.journal.add(ctx.key)
        assert ctx.now() == self.journal.sim.now() == pytest.approx(ctx.clock() - EPOCH_S, abs=1e-3)
        await ctx.publish(Rang(key=ctx.key), durable=True)
        ctx.state.times -= 1
        if ctx.state.times > 0:
            ctx.remind("ring", Ring(), after_s=ctx.state.seconds)


class Watcher(Agent):
    def __init__(self, changes):
        self.changes = changes

    @on(PeerEvent, topic="{node}")
    async def note(self, event: PeerEvent, ctx: Context) -> None:
        self.changes.append(event.kind)


@cache
def receiver(kind, act):
    """Return an agent class of some kind that awaits `act(ctx)` for each `Rang`."""

    class Ordinary(Agent):
        @on(Rang, durable="receiver")
        async def receive(self, rang: Rang, ctx: Context) -> None:
            await act(ctx)

    class Singleton(Ordinary, CheckpointedAgent):
        singleton = True

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

    class Keyed(Entity):
        state = Task

        @on(Rang, key="key")
        async def receive(self, rang: Rang, ctx: EntityContext[Task]) -> None:
            await act(ctx)

    return {"agent": Ordinary, "singleton": Singleton, "entity": Keyed}[kind]


kinds = pytest.mark.parametrize(
    "kind", ["agent", pytest.param("singleton", marks=SLOW), pytest.param("entity", marks=SLOW)]
)


def test_skip_stops_at_the_reminder_of_a_singleton_entity():
    rang = []

    class Clock(Entity):
        singleton = True
        state = Task

        @on(Task, durable="clock")
        async def wind(self, task: Task, ctx: EntityContext[Task]) -> None:
            ctx.remind("alarm", Rang(), after_s=86400)

        @reminder(Rang)
        async def ring(self, _: Rang, ctx: EntityContext[Task]) -> None:
            rang.append(ctx.clock())

    async def scenario(sim):
        node = await sim.node("a", agents=[Clock()])
        began_s = node.bus.clock_us() / 1e6
        await node.publish(Task(), durable=True)
        await sim.skip(3 * 86400)
        assert rang == [pytest.approx(began_s + 86400, abs=2)]

    Simulation(seed=1).run(scenario)


def warnings(sim):
    return [entry for entry in sim.logs if entry["level"] in ("warning", "error")]


@pytest.mark.slow
@kinds
@pytest.mark.sampled(2)
@pytest.mark.parametrize("signed", [False, pytest.param(True, marks=SLOW)])
def test_reminders_and_their_events_run_in_order_at_their_due_times(kind, signed):
    async def scenario(sim):
        rings, events = Journal(sim), Journal(sim)

        async def act(ctx):
            events.add()

        for name in "ab":
            await sim.node(name, agents=[Alarms(rings), receiver(kind, act)()])
        web = await sim.node("web")
        sim.link(delay_s=(0.001, 0.03))
        began_s = sim.now()
        await web.publish(Task(key="often", seconds=40 * DAY_S, times=3), durable=True)
        await web.publish(Task(key="rarely", seconds=100 * DAY_S, times=4), durable=True)
        end_s = sim.now() + 365 * DAY_S
        await sim.skip(365 * DAY_S)
        assert sim.now() == pytest.approx(end_s, abs=1e-6)
        assert rings.names == ["often", "often", "rarely", "often", "rarely", "rarely"]
        due = [began_s + days * DAY_S for days in (40, 80, 100, 120, 200, 300)]
        assert rings.times == pytest.approx(due, abs=0.6)
        assert events.times == pytest.approx(due, abs=1.5)
        assert not warnings(sim)

    Simulation(limit_s=200, signed=signed).run(scenario)


@SLOW
@pytest.mark.parametrize("victim", "ab")
def test_reminder_of_a_crashed_copy_runs_on_time(victim):
    async def scenario(sim):
        rings = Journal(sim)
        for name in "ab":
            await sim.node(name, agents=[Alarms(rings)])
        web = await sim.node("web")
        await web.publish(Task(key="k", seconds=DAY_S), durable=True)
        due_s = sim.now() + DAY_S
        await sim.skip(HOUR_S)
        sim.pause(victim)  # Unlike a crash, this leaves the subscriptions, so that the takeover is slow.
        await sim.skip(2 * DAY_S)
        sim.crash(victim)
        assert rings.times == pytest.approx([due_s], abs=0.3)

    Simulation().run(scenario)


def test_reminder_without_a_host_waits_and_does_not_prevent_jumps():
    async def scenario(sim):
        rings = Journal(sim)
        node = await sim.node("a", agents=[Alarms(rings)])
        await node.publish(Task(key="k", seconds=DAY_S), durable=True)
        await sim.sleep(1)
        await sim.stop("a")
        await sim.skip(3 * DAY_S)
        await sim.restart("a")
        await sim.sleep(3)
        assert rings.times == pytest.approx([3 * DAY_S], abs=5)

    Simulation(limit_s=200).run(scenario)


@kinds
def test_retries_keep_their_schedule(kind):
    async def scenario(sim):
        attempts = Journal(sim)

        async def act(ctx):
            attempts.add()
            if sim.now() < HOUR_S:
                raise ConnectionError

        node = await sim.node("a", agents=[receiver(kind, act)()])
        await node.publish(Rang(key="k"), durable=True)
        await sim.skip(30 * DAY_S)
        assert attempts.times[-2] < HOUR_S < attempts.times[-1] < HOUR_S + 601
        assert not await node.dead_letters.ls()

    Simulation(limit_s=600).run(scenario)


@pytest.mark.slow
@kinds
def test_waits_of_a_handler_end_on_time_and_its_event_is_not_redelivered(kind):
    async def scenario(sim):
        steps = Journal(sim)

        async def act(ctx):
            steps.add()
            await asyncio.gather(asyncio.sleep(600))
            steps.add()
            await ctx.work(int, takes_s=DAY_S)
            steps.add()
            with pytest.raises(DeadlineExceeded):
                await ctx.request(Task(key="k", seconds=DAY_S), Task, to="sleeper", timeout_s=100)
            steps.add()

        node = await sim.node("a", agents=[receiver(kind, act)(), Sleeper()])
        await node.publish(Rang(key="k"), durable=True)
        await sim.skip(3 * DAY_S)
        assert [each - steps.times[0] for each in steps.times] == pytest.approx(
            [0, 600, DAY_S + 600, DAY_S + 700], abs=0.2
        )

    Simulation(limit_s=600).run(scenario)


class Sleeper(Agent):
    @rpc(Task, Task)
    async def sleep(self, task: Task, ctx: Context) -> Task:
        await asyncio.sleep(task.seconds)
        return task


def test_held_lease_does_not_expire():
    async def scenario(sim):
        node = await sim.node("a")
        bucket = await Bucket.open(node, "leases")
        holder = Holder(name="me", epoch=node.epoch, node="a")
        async with Leases(bucket, holder, config=LeaseConfig(ttl_s=60)) as leases:
            lease = await leases.acquire("printer")
            token = lease.token
            await sim.skip(DAY_S)
            await sim.sleep(10)
            assert (lease.token, lease.sure) == (token, True)

    Simulation(limit_s=100).run(scenario)


@SLOW
def test_gossip_does_not_take_a_jump_for_silence():
    async def scenario(sim):
        for name in "abc":
            aggregator = Aggregator()
            await sim.node(name, agents=[Membership(), aggregator])
            aggregator.contribute("load", 1.0)
        for _ in range(5):
            await sim.skip(DAY_S)
            assert aggregator.estimate("load").age_s < 30
        assert not warnings(sim)

    Simulation().run(scenario)


@pytest.mark.slow
def test_slow_timers_tick_on_time_and_fast_timers_tick_after_each_jump():
    async def scenario(sim):
        daily, often, looped, polled = (Journal(sim) for _ in range(4))

        class Timers(Agent):
            @every(DAY_S)
            async def slow(self, ctx: Context) -> None:
                for _ in range(150):
                    await asyncio.sleep(1)
                daily.add()

            @every(600)
            async def fast(self, ctx: Context) -> None:
                often.add()

            @every(0.5)
            async def always_busy(self, ctx: Context) -> None:
                await asyncio.sleep(0.7)

            @lifespan
            async def slow_loop(self, ctx: Context) -> None:
                while True:
                    await asyncio.sleep(1.5 * DAY_S - 90)
                    await asyncio.sleep(90)
                    looped.add()

            @lifespan
            async def fast_loop(self, ctx: Context) -> None:
                while True:
                    await asyncio.gather(asyncio.sleep(0.9))
                    polled.add()

        await sim.node("a", agents=[Timers()])
        await sim.skip(2.5 * DAY_S)
        assert daily.times == pytest.approx([DAY_S + 150, 2 * DAY_S + 150], abs=0.1)
        assert looped.times == pytest.approx([1.5 * DAY_S], abs=0.1)
        assert often.times == pytest.approx([600, DAY_S, 1.5 * DAY_S - 90, 2 * DAY_S, 2.5 * DAY_S], abs=3)
        assert polled.times[-1] == pytest.approx(2.5 * DAY_S, abs=1)
        await sim.sleep(600)
        assert often.times[5] - often.times[4] == pytest.approx(600)

    Simulation(limit_s=2000).run(scenario)


@pytest.mark.slow
def test_jump_neither_interrupts_a_background_batch_nor_times_out_a_poll():
    async def scenario(sim):
        batches = Journal(sim)

        class Background(Agent):
            @lifespan
            async def nightly(self, ctx: Context) -> None:
                while True:
                    await asyncio.sleep(DAY_S - 60)
                    for _ in range(300):
                        await asyncio.sleep(0.2)
                    batches.add()

        class Poller(Agent):
            @lifespan
            async def poll(self, ctx: Context) -> None:
                while True:
                    async with asyncio.timeout(30):
                        await asyncio.sleep(2)

        await sim.node("a", agents=[Background(), Poller()])
        await sim.skip(2.5 * DAY_S)
        assert batches.times == pytest.approx([DAY_S, 2 * DAY_S])
        assert not warnings(sim)

    Simulation(limit_s=600).run(scenario)


def test_long_ticks_do_not_drift():
    async def scenario(sim):
        ticks = Journal(sim)

        class Batch(Agent):
            @every(HOUR_S)
            async def run(self, ctx: Context) -> None:
                ticks.add()
                await asyncio.sleep(600)

        await sim.node("a", agents=[Batch()])
        await sim.skip(3.5 * HOUR_S)
        assert ticks.times == pytest.approx([HOUR_S, 2 * HOUR_S, 3 * HOUR_S])

    Simulation(limit_s=400).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["task", "callback", "relay"])
def test_work_that_a_handler_leaves_behind_runs_on_time(how):
    async def scenario(sim):
        done, outbox, tasks = Journal(sim), [], []

        async def later():
            await asyncio.sleep(600)
            done.add()

        class Mailer(Agent):
            @on(Rang, durable="mail")
            async def receive(self, rang: Rang, ctx: Context) -> None:
                for _ in range(150):
                    if how == "task":
                        tasks.append(asyncio.create_task(later()))
                    elif how == "callback":
                        asyncio.get_running_loop().call_later(600, done.add)
                    else:
                        outbox.append(rang.key)

            @every(600)
            async def relay(self, ctx: Context) -> None:
                while outbox:
                    done.add(outbox.pop())

        node = await sim.node("a", agents=[Alarms(Journal(sim)), Mailer()])
        await node.publish(Task(key="k", seconds=DAY_S), durable=True)
        await sim.skip(3 * DAY_S)
        assert done.times == pytest.approx([DAY_S + 600] * 150, abs=3)

    Simulation(limit_s=200).run(scenario)


def test_stored_data_expires():
    async def scenario(sim):
        node = await sim.node("a")
        bucket = await Bucket.open(node, "prices")
        await sim.skip(DAY_S)
        for key, ttl_s in (("second", 30), ("day", DAY_S), ("year", 365 * DAY_S), ("forever", None)):
            await bucket.put(key, b"1", ttl_s=ttl_s)
        await node.publish(Rang(key="k"), durable=True, id="once")
        await sim.skip(DAY_S - 10)
        assert sorted(await bucket.keys()) == ["day", "forever", "year"]
        await node.publish(Rang(key="k"), durable=True, id="once")
        await sim.skip(6.5 * DAY_S)
        assert sorted(await bucket.keys()) == ["forever", "year"]
        await sim.sleep(LOOK_S + 1)  # The node removes the old event at its next check.
        stored = []

        async def act(ctx):
            stored.append(ctx.clock() - ctx.delivery.stored_s)

        await node.add(receiver("agent", act)())
        await sim.sleep(1)
        assert stored == pytest.approx([6.5 * DAY_S + LOOK_S + 1], abs=1)  # The first event's id had expired too.

    Simulation().run(scenario)


@pytest.mark.extended
@SLOW
@pytest.mark.parametrize("signed", [False, True])
def test_no_node_is_considered_dead(signed):
    async def scenario(sim):
        changes, holders = [], set()

        async def act(ctx):
            holders.add(ctx.node)

        nodes = [
            await sim.node(name, agents=[Watcher(changes), receiver("singleton", act)()], healing=True)
            for name in "abc"
        ]
        sim.link(delay_s=(0.01, 0.05))
        for _ in range(6):
            await nodes[0].publish(Rang(key="k"), durable=True)
            await sim.skip(40 * DAY_S)
        assert set(changes) == {PeerEventKind.PEER_EVENT_KIND_JOINED}
        assert holders == {"a"}
        assert not any(node.not_ready for node in nodes)
        assert not warnings(sim)

    Simulation(signed=signed).run(scenario)


def test_other_tasks_of_the_scenario_wake_on_time():
    async def scenario(sim):
        async def later():
            await sim.sleep(100)
            with pytest.raises(ConfigurationError, match="another task is already in sim"):
                await sim.skip(1)
            return sim.now()

        assert await asyncio.gather(later(), sim.skip(DAY_S)) == [pytest.approx(100), None]

    Simulation(limit_s=100).run(scenario)


@SLOW
def test_skip_can_be_explored():
    async def scenario(sim):
        rings = Journal(sim)
        await sim.node("a", agents=[Alarms(rings)])
        web = await sim.node("web")
        await web.publish(Task(key="k", seconds=30 * DAY_S, times=2), durable=True)
        async with sim.chaos(settle_s=1):
            await sim.skip(70 * DAY_S)
        assert {round(each / HOUR_S) for each in rings.times} == {30 * 24, 60 * 24}

    explore(scenario, runs=2)


def test_jump_does_not_extend_a_fault():
    async def scenario(sim):
        await sim.node("a", agents=[Sleeper()])
        async with sim.chaos(settle_s=1):
            await sim.skip(DAY_S)
        assert sim.log.find("up")[-1].at_s == pytest.approx(201, abs=1)

    Simulation(faults=[(1.0, "crash", "a", 200.0)]).run(scenario)


@pytest.mark.parametrize("seconds", [-1, inf, nan, "1d", timedelta(days=1), 1e12])
def test_invalid_duration_is_refused(seconds):
    with pytest.raises(ConfigurationError, match="Pass a number of seconds"):
        Simulation().run(lambda sim: sim.skip(seconds))
