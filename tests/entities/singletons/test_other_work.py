"""Timers, jobs and live events are transactions of a checkpointed agent, and of an entity that is a singleton."""

import asyncio

import pytest

from agentbus import Agent, Context, HandlerFailed, Message, Refused, cooperative, every, on, on_start, rpc
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.entities._codec import EntityTypes, RemoveEntityType
from agentbus.errors import DefinitionError
from tests.entities.journal import simulated

from .ledger import Add, Book, Entries, Ledger, Look, Peek, book, failing, nothing, start, texts


class Job(Message, package="ledger"):
    text: str


class Heard(Message, package="ledger"):
    text: str


class Ring(Message, package="ledger"):
    pass


def checkpointed(period_s):
    class Working(Ledger):
        async def work(self, text, ctx):
            self.append(text)
            await self.then(self, text, ctx)
            return self.entries()

        @every(period_s)
        async def tick(self, ctx: Context) -> None:
            await self.work("tick", ctx)

        @on(Heard)
        async def hear(self, heard: Heard, ctx: Context) -> None:
            await self.work(heard.text, ctx)

        @cooperative(Job, Entries)
        async def job(self, job: Job, ctx: Context) -> Entries:
            return await self.work(job.text, ctx)

        @job.cost
        def cost(self, job: Job) -> float:
            return 1.0

    return Working


def entity(period_s):
    class Working(Entity):
        singleton = True
        state = Entries

        def __init__(self, then=nothing):
            self.then = then

        async def work(self, text, ctx):
            ctx.state.texts.append(text)
            ctx.state.letters += len(text)
            await self.then(self, text, ctx)
            return ctx.state

        @every(period_s)
        async def tick(self, ctx: EntityContext[Entries]) -> None:
            await self.work("tick", ctx)

        @on(Heard)
        async def hear(self, heard: Heard, ctx: EntityContext[Entries]) -> None:
            await self.work(heard.text, ctx)

        @on(Book, durable="ledger")
        async def book(self, book: Book, ctx: EntityContext[Entries]) -> None:
            await self.work(book.text, ctx)

        @reminder(Ring)
        async def ring(self, _: Ring, ctx: EntityContext[Entries]) -> None:
            await self.work("ring", ctx)

        @cooperative(Job, Entries)
        async def job(self, job: Job, ctx: EntityContext[Entries]) -> Entries:
            return await self.work(job.text, ctx)

        @job.cost
        def cost(self, job: Job) -> float:
            return 1.0

        @rpc(Look, Entries)
        async def look(self, _: Look, ctx: EntityContext[Entries]) -> Entries:
            return ctx.state

        @rpc(Peek, Entries, read_only=True)
        async def peek(self, _: Peek, ctx: EntityContext[Entries]) -> Entries:
            return ctx.state

    return Working


kinds = pytest.mark.parametrize("kind", [checkpointed, entity])
NEVER_S = 10_000.0


class Collector(Agent):
    def __init__(self, seen):
        self.seen = seen

    @on(Add, durable="collector")
    async def collect(self, add: Add, ctx: Context) -> None:
        self.seen.append(add.text)


@kinds
@pytest.mark.parametrize("end", ["crash", "stop"])
@simulated
async def test_interrupted_tick_runs_again_with_the_same_key(sim, kind, end):
    keys = []

    async def slow_at_first(agent, text, ctx):
        keys.append(ctx.idempotency_key)
        await asyncio.sleep(len(keys) == 1 and 1000)

    web = await sim.node("web")
    await start(sim, "a", kind(100.0)(slow_at_first))
    await start(sim, "b", kind(100.0)(slow_at_first))
    await sim.sleep(101)
    await sim.stop("a") if end == "stop" else sim.crash("a")
    await sim.sleep(5)
    assert await texts(web) == ["tick"]
    await sim.sleep(101)
    assert await texts(web) == ["tick", "tick"]
    assert (keys[0] == keys[1], keys[1] == keys[2]) == (True, False)


@kinds
@pytest.mark.parametrize("period_s", [0.5, 10.0])
@simulated
async def test_failed_tick_blocks_nothing_and_the_next_tick_retries_it(sim, kind, period_s):
    keys = []

    async def offline_twice(agent, text, ctx):
        if text == "tick":
            keys.append(ctx.idempotency_key)
            if len(keys) <= 2:
                raise ConnectionError

    node = await start(sim, "a", kind(period_s)(offline_twice))
    await sim.until(lambda: keys)
    await book(node, "event")
    assert await texts(node) == ["event"]
    await sim.until(lambda: len(keys) == 4)
    assert await texts(node) == ["event", "tick", "tick"]
    assert [each == keys[0] for each in keys[:4]] == [True, True, True, False]


@simulated
async def test_tick_that_keeps_crashing_is_given_up(sim):
    keys = []

    async def hang(agent, text, ctx):
        keys.append(ctx.idempotency_key)
        await asyncio.Event().wait()

    await start(sim, "a", checkpointed(500.0)(hang))
    await sim.sleep(501)
    for _ in range(7):
        sim.crash("a")
        await sim.restart("a")
        await sim.sleep(5)
    assert len(keys) == 5
    assert sum("interrupted too often" in each["event"] for each in sim.logs) == 1


@kinds
@simulated
async def test_period_continues_across_deployments(sim, kind):
    web = await sim.node("web")
    for number in range(5):
        await start(sim, f"a{number}", kind(100.0)())
        await sim.sleep(45)
        ticks = await texts(web)
        await sim.stop(f"a{number}")
    assert ticks == ["tick", "tick"]


@pytest.mark.slow
@simulated
async def test_tick_publishes_5000_events_with_its_change(sim):
    seen = []

    async def publish_many(agent, text, ctx):
        for number in range(5000):
            await ctx.publish(Add(text=str(number)), durable=True)

    await sim.node("web", agents=[Collector(seen)])
    await start(sim, "a", checkpointed(30.0)(publish_many))
    await sim.sleep(50)
    assert seen == [str(number) for number in range(5000)]


@kinds
@simulated
async def test_timers_and_live_events_do_not_overtake_a_retried_event(sim, kind):
    node = await start(sim, "a", kind(1.0)(failing("bad", times=4)))
    await book(node, "bad")
    await sim.sleep(0.1)
    await node.publish(Heard(text="live"))
    await sim.sleep(10)
    assert (await texts(node))[:3] == ["bad", "live", "tick"]


@kinds
@simulated
async def test_live_events_and_jobs_commit_or_roll_back_with_their_events(sim, kind):
    seen, fail = [], failing("bad live", "bad job")

    async def publish(agent, text, ctx):
        await ctx.publish(Add(text=text), durable=True)
        await fail(agent, text, ctx)

    web = await sim.node("web", agents=[Collector(seen)])
    await start(sim, "a", kind(NEVER_S)(publish))
    await start(sim, "b", kind(NEVER_S)())
    for text in ("bad live", "live"):
        await web.publish(Heard(text=text))
    await sim.sleep(0.1)
    with pytest.raises(HandlerFailed):
        await web.request(Job(text="bad job"), Entries, to="ledger")
    assert (await web.delegate(Job(text="job"), Entries)).texts == ["live", "job"]
    sim.crash("a")
    await sim.sleep(5)
    assert await texts(web) == ["live", "job"] == seen == await texts(web, Peek)


@kinds
@simulated
async def test_job_of_a_retried_buyer_takes_effect_once(sim, kind):
    attempts = []

    class Buyer(Agent):
        @on(Add, durable="buyer")
        async def buy(self, add: Add, ctx: Context) -> None:
            attempts.append(1)
            if len(attempts) == 1:
                await asyncio.wait_for(ctx.delegate(Job(text="job"), Entries), 60)
            else:
                await ctx.delegate(Job(text="job"), Entries)

    async def crash_buyer(agent, text, ctx):
        if len(attempts) == 1:
            sim.crash("buyer")

    web = await sim.node("web")
    await start(sim, "a", kind(NEVER_S)(crash_buyer))
    await sim.node("buyer", agents=[Buyer()])
    await web.publish(Add(), durable=True)
    await sim.sleep(5)
    await sim.restart("buyer")
    await sim.sleep(60)
    assert (await texts(web), len(attempts)) == (["job"], 2)


@simulated
async def test_singleton_entity_has_reminders_a_token_and_idle_standbys(sim):
    started = []

    async def remind(agent, text, ctx):
        if text == "event":
            ctx.remind("ring", Ring(), after_s=10)

    class Starting(entity(NEVER_S)):
        @on_start
        async def begin(self, ctx: Context) -> None:
            started.append((ctx.node, ctx.fencing_token))

    web = await sim.node("web")
    await start(sim, "a", Starting(remind))
    await start(sim, "b", Starting(remind))
    await book(web, "event")
    assert (await texts(web), len(started)) == (["event"], 1)
    sim.crash("a")
    await sim.sleep(15)
    assert await texts(web) == ["event", "ring"]
    assert (started[1][0], started[1][1] > started[0][1]) == ("b", True)


def test_singleton_entity_refuses_a_key():
    with pytest.raises(DefinitionError, match="only one key"):

        class Wrong(Entity):
            singleton = True
            state = Entries

            @on(Book, key="text")
            async def book(self, book: Book, ctx: EntityContext[Entries]) -> None:
                raise Refused


@simulated
async def test_kept_context_of_a_checkpointed_agent_can_still_publish(sim):
    seen, kept = [], []

    async def keep(agent, text, ctx):
        kept.append(ctx)

    node = await sim.node("a", agents={"ledger": Ledger(keep), "collector": Collector(seen)})
    await book(node, "one")
    await texts(node)
    await kept[0].publish(Add(text="late"), durable=True)
    await sim.until(lambda: seen == ["late"])


@simulated
async def test_removed_type_keeps_the_events_that_a_crashed_holder_had_read(sim):
    class WithoutBook(Ledger):
        book = None

    web = await sim.node("web")
    await start(sim, "a", Ledger(lambda agent, text, ctx: asyncio.Event().wait()))
    await book(web, "one", "two")
    await sim.sleep(15)
    sim.crash("a")
    await start(sim, "b", WithoutBook())
    await sim.sleep(15)
    await web.request(RemoveEntityType(type="ledger.Book", keep=True), EntityTypes, to="ledger")
    await sim.sleep(15)
    assert (await texts(web), len(await web.dead_letters.ls())) == ([], 2)
