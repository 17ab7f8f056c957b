"""A new release of an agent with checkpoints continues exactly, or is refused while the old release keeps serving."""

import asyncio
import threading
from contextlib import nullcontext

import pytest

from agentbus import Agent, Context, Node, every, lifespan, on, on_start, rpc
from agentbus.entities import Entity
from agentbus.entities._codec import EntityTypes, RemoveEntityType
from agentbus.errors import AgentStopped, ConfigurationError
from agentbus.storage import Bucket, Checkpoints
from agentbus.testing import Simulation
from tests.runtime.singletons.journal import Tip, alternate
from tests.runtime.singletons.till import Ask, Booked, Fare, PlainTill, Till, booked, logged, pay, state_of

from .test_upgrades import both_kinds, fail, kept_states, release

pytestmark = pytest.mark.slow


@rpc(Fare, Ask)
async def add(self, fare: Fare, ctx: Context) -> Ask:
    await asyncio.sleep(0.3)
    self.numbers.append(fare.number)
    return Ask()


def version(base, number=1, **members):
    return release(base, number, lambda state: state, add=add, **members)


def renamed(base, durable):
    class Renamed(base):
        @on(Fare, durable=durable)
        async def book(self, fare: Fare, ctx: Context) -> None:
            self.numbers.append(fare.number)

    return Renamed


class Mailer(Agent):
    @on_start
    async def log_in(self, ctx: Context) -> None:
        await asyncio.sleep(0.1)
        fail()


async def add_all(node, numbers):
    for number in numbers:
        await node.request(Fare(number=number), Ask, to="till", timeout_s=20)


@both_kinds
def test_new_release_keeps_every_request(base):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents={"till": version(PlainTill)()})
        adding = asyncio.create_task(add_all(web, range(10)))
        await sim.sleep(1)
        await asyncio.gather(sim.stop("old"), sim.node("new", agents={"till": version(base)()}), adding)
        reply = await booked(web)
        assert (reply.node, reply.numbers) == ("new", list(range(10)))

    Simulation().run(scenario)


@both_kinds
def test_conversion_is_not_saved_if_a_later_agent_fails_to_start(base):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents={"till": base()})
        await sim.stop("old")
        await pay(web, range(3))
        with pytest.raises(AgentStopped):
            await sim.node("new", agents={"till": version(base, 2)(), "mailer": Mailer()})
        await sim.restart("old")
        await sim.sleep(1)
        assert (sorted((await booked(web)).numbers), await kept_states(web)) == ([0, 1, 2], [])

    Simulation().run(scenario)


def hook(act):
    class Needy(Agent):
        @on_start
        async def ask(self, ctx: Context) -> None:
            await act(ctx)

    return Needy()


class Relay(Agent):
    @rpc(Fare, Ask)
    async def relay(self, fare: Fare, ctx: Context) -> Ask:
        return await ctx.request(fare, Ask, to="till", timeout_s=20)


async def pay_and_wait(ctx):
    await pay(ctx, [1])
    while not (await booked(ctx)).numbers:  # noqa: ASYNC110
        await asyncio.sleep(1)


@both_kinds
@pytest.mark.parametrize(
    "act", [lambda ctx: add_all(ctx, [1]), lambda ctx: ctx.request(Fare(number=1), Ask, to="relay"), pay_and_wait]
)
def test_converted_agent_answers_the_start_hook_of_a_later_agent(base, act):
    async def scenario(sim):
        await sim.node("old", agents={"till": base()})
        await sim.stop("old")
        new = await sim.node("new", agents={"till": version(base, 2)(), "relay": Relay(), "needy": hook(act)})
        assert ((await booked(new)).numbers, logged(sim, "error")) == ([1], [])

    Simulation().run(scenario)


def test_converted_singleton_catches_up_for_a_start_hook():
    @rpc(Fare, Ask)
    async def add(self, fare: Fare, ctx: Context) -> Ask:
        await ctx.caught_up()
        self.numbers.append(fare.number)
        return Ask()

    async def scenario(sim):
        await sim.node("old", agents=[Till()])
        await sim.stop("old")
        await pay(await sim.node("web"), [0])
        agents = {"till": release(Till, 2, bytes, add=add)(), "needy": hook(lambda ctx: add_all(ctx, [1]))}
        assert (await booked(await sim.node("new", agents=agents))).numbers == [0, 1]

    Simulation().run(scenario)


@both_kinds
@pytest.mark.parametrize(
    ("members", "remedy"),
    [
        ({"checkpoint_version": 3}, "Write upgrade_checkpoint"),
        ({"checkpoint_version": 1}, "Write downgrade_checkpoint"),
        ({"checkpoint_version": 3, "upgrade_checkpoint": fail}, "a bug.*Correct upgrade_checkpoint"),
        ({"checkpoint_version": 2, "checkpoint_bucket": "other"}, "Remove checkpoint_bucket"),
    ],
)
def test_second_copy_is_refused_at_its_start(base, members, remedy):
    async def scenario(sim):
        old = await sim.node("old", agents={"till": version(base, 2)()})
        await sim.sleep(6)
        with pytest.raises(ConfigurationError, match=remedy) as refused:
            await sim.node("new", agents={"till": type("New", (base,), members)()})
        assert state_of(old) == "running"
        assert "discard" not in str(refused.value)

    Simulation().run(scenario)


def test_standby_does_not_try_a_conversion_that_may_need_its_lifespan():
    class New(Till):
        checkpoint_version = 2

        @lifespan
        async def connect(self, ctx: Context):
            self.convert = bytes
            yield

        def upgrade_checkpoint(self, state, version):
            return self.convert(state)

    async def scenario(sim):
        await sim.node("old", agents=[Till()])
        new = await sim.node("new", agents={"till": New()})
        await sim.stop("old")
        assert (await booked(new)).node == "new"

    Simulation().run(scenario)


async def test_refusal_on_the_embedded_server_names_the_folder_to_delete(tmp_path):
    class New(Till):
        checkpoint_version = 2

    async with Node(f"embedded://{tmp_path}", name="old", agents={"till": version(Till)()}) as old:
        await old.request(Fare(), Ask, to="till")
        with pytest.raises(ConfigurationError) as refused:
            await Node(f"embedded://{tmp_path}", name="new", agents={"till": New()}).start()
    assert f"delete the folder {tmp_path}" in str(refused.value)


@pytest.mark.parametrize("base", [Agent, Till])
@pytest.mark.parametrize("ending", ["rolling", "stop", "crash"])
def test_timer_of_a_singleton_keeps_its_period_across_deployments(base, ending):
    ticks = []

    class Reporter(base):
        singleton = True

        @every(20.0)
        async def report(self, ctx: Context) -> None:
            ticks.append(ctx.now())

    async def scenario(sim):
        await sim.node("n0", agents=[Reporter()])
        for number in range(10):
            await sim.sleep(7)
            if ending == "stop":
                await sim.stop(f"n{number}")
            elif ending == "crash":
                sim.crash(f"n{number}")
            await sim.node(f"n{number + 1}", agents=[Reporter()])
            await sim.stop(f"n{number}")

    Simulation().run(scenario)
    assert ticks == pytest.approx([20, 40, 60], abs=3)


@both_kinds
@pytest.mark.parametrize("hangs", [False, True])
def test_other_durable_name_continues_with_the_unfinished_events(base, hangs):
    class Busy(PlainTill):
        @on(Fare, durable="busy")
        async def book(self, fare: Fare, ctx: Context) -> None:
            if fare.number % 3 == 1:
                await asyncio.sleep(1000 if hangs else 0)
                raise OSError("the bank is down")
            self.numbers.append(fare.number)

    async def scenario(sim):
        web = await sim.node("web")
        for index, kind in enumerate([Busy, base, Busy, base]):
            await sim.node(f"n{index}", agents={"till": kind()})
            await pay(web, range(6 * index, 6 * index + 6), 1)
            numbers = (await booked(web)).numbers
            await sim.stop(f"n{index}")
        assert sorted(numbers) == list(range(24))

    Simulation().run(scenario)


def test_other_bucket_is_refused_before_the_first_checkpoint():
    async def scenario(sim):
        await sim.node("old", agents={"till": PlainTill()})
        with pytest.raises(ConfigurationError, match="Remove checkpoint_bucket"):
            await sim.node("new", agents={"till": version(PlainTill, checkpoint_bucket="other")()})

    Simulation().run(scenario)


@both_kinds
def test_agent_returns_after_an_entity_only_with_a_new_version(base):
    class Tills(Entity):
        state = Fare
        start_from = "new"

        @on(Fare, key="number")
        async def book(self, fare, ctx):
            ctx.state.number = fare.number

    async def scenario(sim):
        for number, kind in enumerate([base, Tills]):
            await pay(await sim.node(f"n{number}", agents={"till": kind()}), [number], 6)
            await sim.stop(f"n{number}")
            await sim.sleep(1)
        for name in "back", "again":
            with pytest.raises(ConfigurationError, match="checkpoint_version = 2"):
                await sim.node(name, agents={"till": base()})
        await sim.node("chosen", agents={"till": version(base, 2)()})
        node = await sim.restart("chosen")
        await sim.sleep(1)
        assert (await booked(node)).numbers == [0, 1]

    Simulation().run(scenario)


@both_kinds
@pytest.mark.parametrize("guard", [nullcontext, threading.Lock])
def test_trial_conversion_leaves_the_instance_unchanged(base, guard):
    class New(base):
        checkpoint_version = 2

        def upgrade_checkpoint(self, state, version):
            with self.guard:
                self.numbers.append(7)
            return self.snapshot().SerializeToString()

    async def scenario(sim):
        await pay(await sim.node("old", agents={"till": base()}), [0], 6)
        agent = New()
        agent.guard = guard()
        new = await sim.node("new", agents={"till": agent})
        await sim.stop("old")
        assert (await booked(new)).numbers == [7]

    Simulation().run(scenario)


def test_overdue_timer_waits_for_the_later_agents_of_its_node():
    replies = []

    class Reporter(Agent):
        singleton = True

        @every(60.0)
        async def report(self, ctx: Context) -> None:
            replies.append(await booked(ctx))

    async def scenario(sim):
        await sim.node("old", agents=[Reporter()])
        await sim.stop("old")
        await sim.sleep(70)
        await sim.node("new", agents={"reporter": Reporter(), "slow": hook(lambda _: sim.sleep(20)), "till": Till()})
        await sim.sleep(1)
        assert len(replies) == 1

    Simulation().run(scenario)


@pytest.mark.parametrize("number", [1, 2])
def test_nodes_that_start_two_agents_in_opposite_order_do_not_wait_for_each_other(number):
    def agents(first, second, number):
        one, other = (version(renamed(PlainTill, name), number)() for name in (first, second))
        return {first: one, "slow": hook(lambda _: asyncio.sleep(1)), second: other}

    async def scenario(sim):
        old = await sim.node("old", agents=agents("till", "safe", 1))
        adding = asyncio.create_task(add_all(old, range(10)))
        await asyncio.gather(
            sim.node("a", agents=agents("till", "safe", number)), sim.node("b", agents=agents("safe", "till", number))
        )
        assert sim.now() < 10
        await adding
        assert (await booked(old)).numbers == list(range(10))

    Simulation().run(scenario)


@both_kinds
@pytest.mark.parametrize("is_rolling", [False, True])
def test_added_type_gets_only_later_events_and_is_removed_by_an_operator(base, is_rolling):
    @on(Tip, durable="till")
    async def tip(self, tip: Tip, ctx: Context) -> None:
        self.numbers.append(tip.number)

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents={"till": base()})
        await alternate(web, [0, 1])
        await sim.sleep(2)
        if not is_rolling:
            await sim.stop("old")
        await sim.node("new", agents={"till": version(base, tip=tip)()})
        await alternate(web, [2, 3])
        await sim.sleep(2)
        assert (await booked(web)).numbers == [0, 2, 3]
        await sim.stop("new")
        back = await sim.node("back", agents={"till": base()})
        await sim.stop("old")
        await pay(web, [4], 20)
        assert state_of(back) == "standby"
        await web.request(RemoveEntityType(type="test.journal.Tip"), EntityTypes, to="till")
        await sim.sleep(2)
        assert (await booked(web)).numbers == [0, 2, 3, 4]

    Simulation().run(scenario)


class OneTill(Entity):
    singleton = True
    state = Booked

    @on(Fare, durable="till")
    async def book(self, fare, ctx):
        ctx.state.numbers.append(fare.number)

    @rpc(Ask, Booked)
    async def total(self, ask, ctx):
        return ctx.state


class KeyedTill(Entity):
    state = Booked
    start_from = "new"

    @on(Fare, key="number")
    async def book(self, fare, ctx):
        ctx.state.numbers.append(fare.number)


def as_entity(number, **members):
    def upgrade_state(self, state, version):
        return Booked(numbers=[-version, *Booked.FromString(state).numbers])

    return type("Converted", (OneTill,), {"state_version": number, "upgrade_state": upgrade_state, **members})


@both_kinds
@pytest.mark.parametrize("number", [1, 3])
def test_checkpointed_agent_becomes_an_entity_only_through_a_higher_version(base, number):
    async def scenario(sim):
        web = await sim.node("web")
        await pay(await sim.node("old", agents={"till": version(base, number)()}), [0], 1)
        await sim.stop("old")
        await pay(web, [1])
        for index, kind in enumerate([OneTill, as_entity(number), type("Plain", (OneTill,), {"state_version": 9})]):
            with pytest.raises(ConfigurationError, match=f"Set state_version = {number + 1}"):
                await sim.node(f"refused{index}", agents={"till": kind()})
        await sim.node("new", agents={"till": as_entity(number + 1)()})
        assert (await booked(web)).numbers == [-number, 0, 1]
        await sim.stop("new")
        with pytest.raises(ConfigurationError, match="Keep the class an Entity"):
            await sim.node("back", agents={"till": version(base, number + 2)()})

    Simulation().run(scenario)


@pytest.mark.parametrize(
    ("old", "new", "remedy"),
    [
        (KeyedTill, OneTill, "Keep the class an Entity with key="),
        (KeyedTill, Till, "Keep the class an Entity with key="),
        (KeyedTill, PlainTill, "Keep the class an Entity with key="),
        (OneTill, KeyedTill, "Keep `singleton = True`"),
        (OneTill, Till, "Keep the class an Entity"),
    ],
)
def test_other_kind_of_agent_does_not_start_empty(old, new, remedy):
    async def scenario(sim):
        await pay(await sim.node("old", agents={"till": old()}), [0], 1)
        await sim.stop("old")
        with pytest.raises(ConfigurationError, match=remedy):
            await sim.node("new", agents={"till": new()})
        await sim.restart("old")

    Simulation().run(scenario)


@pytest.mark.parametrize("at_once", [False, True])
def test_agents_with_different_names_cannot_share_a_durable_name(at_once):
    async def scenario(sim):
        first = asyncio.create_task(sim.node("a", agents={"till": PlainTill()}))
        await sim.sleep(0 if at_once else 1)
        results = await asyncio.gather(first, sim.node("b", agents={"other": PlainTill()}), return_exceptions=True)
        (error,) = [each for each in results if isinstance(each, Exception)]
        assert "has the durable name 'till' too" in str(error)
        await sim.node("own", agents={"third": renamed(PlainTill, "third")(), "a": Till(), "b": Till()})

    Simulation().run(scenario)


@both_kinds
def test_checkpoints_reads_and_forgets_the_state_of_an_agent_but_cannot_save_it(base):
    async def scenario(sim):
        web = await sim.node("web")
        bucket = await Bucket.open(web, "checkpoints")
        early, late = Checkpoints(bucket), Checkpoints(bucket)
        await early.save("till", Booked(numbers=[-1]).SerializeToString())
        await pay(await sim.node("old", agents={"till": base()}), [0], 1)
        assert Booked.FromString((await late.load("till")).state).numbers == [-1, 0]
        for write in early.save("till", b""), late.save("till", b""), Checkpoints(bucket).claim("till"):
            with pytest.raises(ConfigurationError, match="only that agent can save"):
                await write
        await sim.stop("old")
        await late.forget("till")
        assert (await late.load("till"), await bucket.keys("till.>")) == (None, ())
        await sim.restart("old")
        await sim.sleep(1)
        assert (await booked(web)).numbers == [0]

    Simulation().run(scenario)
