"""A failed handler leaves no trace in a checkpointed agent's state, and the rest of the object stays as it is."""

import asyncio
import json
import pickle
from contextlib import suppress
from dataclasses import asdict, dataclass, field

import pytest

from agentbus import Agent, Context, HandlerFailed, Refused, lifespan, on, on_start, rpc
from agentbus.entities._singletons._checkpoint_runner import CheckpointRunner
from agentbus.errors import StorageFailed
from agentbus.storage import CheckpointedAgent
from tests.entities.journal import simulated

from .ledger import (
    LARGE,
    Add,
    Book,
    Entries,
    Ledger,
    Look,
    add,
    book,
    failing,
    restarts,
    start,
    texts,
    texts_after_crash,
)

sizes = pytest.mark.parametrize("padding", [0, LARGE])


@sizes
@pytest.mark.parametrize("earlier", [[], ["one"]])
@simulated
async def test_rollback_resets_what_restore_appends_to_or_derives(sim, padding, earlier):
    web = await sim.node("web")
    await start(sim, "a", ledger := Ledger(failing("bad"), padding))
    for text in earlier:
        await add(web, text)
    with pytest.raises(HandlerFailed):
        await add(web, "bad")
    assert await texts(web) == earlier == ledger.texts
    assert ledger.calls == [*earlier, "bad"]  # It is no part of the state.
    assert await texts_after_crash(sim, web) == earlier


@pytest.mark.slow
@simulated
async def test_rollback_keeps_what_hooks_and_lifespans_have_set(sim):
    class Connected(Ledger):
        def __init__(self, then):
            super().__init__(then)
            self.client, self.rates, self.queue, self.starts = None, {}, asyncio.Queue(), 0

        def snapshot(self):
            self.client.append("snapshot")
            return super().snapshot()

        @lifespan
        async def connect(self, ctx):
            self.client = Client()
            yield

        @on_start
        async def load(self, ctx):
            self.rates["EUR"] = 1
            self.starts += 1

    class Client(list):
        def __reduce__(self):
            raise TypeError("a connection cannot be copied")

    node = await start(sim, "a", agent := Connected(failing("bad")))
    before = agent.client, agent.queue
    await add(node, "one")
    with pytest.raises(HandlerFailed):
        await add(node, "bad")
    assert await texts(node) == ["one"]
    assert (agent.client is before[0], agent.queue is before[1]) == (True, True)
    assert (agent.rates, agent.starts, restarts(sim)) == ({"EUR": 1}, 1, [])


class Adding:
    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        self.items.append(add.text)
        if add.text == "bad":
            raise Refused("no")
        return Entries(texts=self.items)


class FromLifespan(Adding, CheckpointedAgent):
    @lifespan
    async def prepare(self, ctx):
        self.items = []
        yield

    def snapshot(self):
        return json.dumps(self.items).encode()

    def restore(self, state):
        self.items.extend(json.loads(state))


class Pickled(Adding, CheckpointedAgent):
    def __init__(self):
        self.items = []

    def snapshot(self):
        return pickle.dumps(vars(self))

    def restore(self, state):
        vars(self).update(pickle.loads(state))


@dataclass
class Data(Adding, CheckpointedAgent):
    items: list[str] = field(default_factory=list)

    def snapshot(self):
        return json.dumps(asdict(self)).encode()

    def restore(self, state):
        self.items += json.loads(state)["items"]


class Slotted(Adding, CheckpointedAgent):
    __slots__ = ("_items",)

    def __init__(self):
        self._items = []

    @property
    def items(self):
        return self._items

    def snapshot(self):
        return json.dumps(self.items).encode()

    def restore(self, state):
        self.items.extend(json.loads(state))


@pytest.mark.parametrize("kind", [FromLifespan, Pickled, Data, Slotted])
@simulated
async def test_rollback_works_however_the_state_is_kept(sim, kind):
    node = await start(sim, "a", kind())
    for expected in (["ok"], ["ok", "ok"]):
        with pytest.raises(Refused):
            await add(node, "bad")
        assert (await add(node, "ok")).texts == expected
    assert not restarts(sim)


@simulated
async def test_rollback_that_cannot_reset_an_object_restarts_the_agent(sim):
    class Queued(CheckpointedAgent):
        def __init__(self):
            self.queue = asyncio.Queue()

        def snapshot(self):
            return json.dumps(list(self.queue._queue)).encode()

        def restore(self, state):
            for text in json.loads(state):
                self.queue.put_nowait(text)

        @rpc(Add, Entries)
        async def add(self, add: Add, ctx: Context) -> Entries:
            self.queue.put_nowait(add.text)
            if add.text == "bad":
                raise Refused("no")
            return Entries(texts=list(self.queue._queue))

    node = await start(sim, "a", Queued())
    await add(node, "one")
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await add(node, "two")).texts == ["one", "two"]
    assert ["not reset" in each for each in restarts(sim)] == [True]


@simulated
async def test_empty_snapshot_is_a_state(sim):
    class Countdown(CheckpointedAgent):
        def __init__(self):
            self.left = 1

        def snapshot(self):
            return Entries(letters=self.left)

        def restore(self, state):
            self.left = Entries.FromString(state).letters

        @rpc(Look, Entries)
        async def count(self, _: Look, ctx: Context) -> Entries:
            self.left -= 1
            return self.snapshot()

    web = await sim.node("web")
    for name, left in (("a", 0), ("b", -1)):
        await start(sim, name, Countdown())
        assert (await web.request(Look(), Entries, to="ledger")).letters == left
        await sim.stop(name)


@sizes
@simulated
async def test_cancelled_request_is_rolled_back(sim, padding):
    node = await start(sim, "a", Ledger(lambda agent, text, ctx: asyncio.sleep(60), padding))
    with pytest.raises(TimeoutError):
        await add(node, "slow", timeout_s=1)
    assert await texts(node) == []


def retrying(handler):
    async def call(message, ctx):
        for _ in range(2):
            with suppress(ValueError):
                return await handler(message, ctx)
        return await handler(message, ctx)

    return call


@sizes
@simulated
async def test_middleware_that_retries_starts_from_the_earlier_state(sim, padding):
    web = await sim.node("web")
    await book(web, "one", "two", "bad", "three")
    sim.link(delay_s=(0.005, 0.005))
    await sim.node("a", agents={"ledger": Ledger(failing("bad", times=2), padding)}, middleware=(retrying,))
    assert await texts(web) == ["one", "two", "bad", "three"]


# -- changes outside the handlers ----------------------------------------------------------------------------------


class Polling(Ledger):
    def __init__(self, then, poll, padding=0):
        super().__init__(then, padding)
        self.poll = poll

    @lifespan
    async def keep_polling(self, ctx):
        await asyncio.sleep(0.55)
        self.poll(self)
        await asyncio.Event().wait()


async def fail_late(agent, text, ctx):
    await asyncio.sleep(1)
    raise Refused(text)


def count(agent):
    agent.polls += 1


def append(agent):
    agent.append("poll")


@sizes
@simulated
async def test_background_change_is_saved_without_any_handler(sim, padding):
    web = await sim.node("web")
    await start(sim, "a", Polling(fail_late, append, padding))
    await sim.sleep(7)
    assert await texts_after_crash(sim, web) == ["poll"]


@sizes
@simulated
async def test_background_change_before_a_failing_handler_is_kept(sim, padding):
    node = await start(sim, "a", Polling(fail_late, append, padding))
    await sim.sleep(1)
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await texts(node), restarts(sim)) == (["poll"], [])


@sizes
@simulated
async def test_background_change_during_a_failing_handler_is_kept_if_it_is_separate(sim, padding):
    node = await start(sim, "a", agent := Polling(fail_late, count, padding))
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await texts(node), agent.polls, restarts(sim)) == ([], 1, [])


@sizes
@simulated
async def test_background_change_is_kept_if_the_failing_handler_had_changed_nothing_yet(sim, padding):
    class Late(Polling):
        @rpc(Add, Entries)
        async def add(self, add: Add, ctx: Context) -> Entries:
            own = self.texts
            await asyncio.sleep(1)
            own.append(add.text)
            raise Refused("no")

    node = await start(sim, "a", Late(None, append, padding))
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await texts(node), restarts(sim)) == (["poll"], [])


@sizes
@simulated
async def test_background_change_that_a_rollback_erases_restarts_the_agent(sim, padding):
    node = await start(sim, "a", Polling(fail_late, append, padding))
    with pytest.raises(Refused):
        await add(node, "bad")
    await sim.sleep(5)
    assert ["had changed texts" in each for each in restarts(sim)] == [True]
    assert await texts(node) == ["poll"]  # The new task has polled again.


# -- large states --------------------------------------------------------------------------------------------------


class Copier(Agent):
    def __init__(self, seen):
        self.seen = seen

    @on(Add, durable="copier")
    async def copy(self, add: Add, ctx: Context) -> None:
        self.seen.append(add.text)


@pytest.mark.parametrize("times", [1, 5])
@simulated
async def test_events_that_share_a_snapshot_run_again_after_a_failure_and_count_once(sim, times):
    fail, seen, keys = failing("e40", times=times + 1), [], {}

    async def then(agent, text, ctx):
        keys.setdefault(text, set()).add(ctx.idempotency_key)
        await ctx.publish(Add(text=text), durable=True)
        await fail(agent, text, ctx)

    web = await sim.node("web", agents=[Copier(seen)])
    expected = [f"e{number}" for number in range(60)]
    for text in expected:
        await web.publish(Book(text=text), durable=True, id=text)
    sim.link(delay_s=(0.005, 0.005))  # Events share a snapshot only while a commit takes time.
    await start(sim, "a", ledger := Ledger(then, LARGE))
    await sim.sleep(300)
    if times == 5:
        expected.remove("e40")
    assert len(await web.dead_letters.ls()) == (times == 5)
    assert (await texts(web), seen) == (expected, expected)
    assert ledger.calls.count("e39") == 2
    assert {len(each) for each in keys.values()} == {1}
    assert await texts_after_crash(sim, web) == expected


@simulated
async def test_backlog_of_a_large_state_takes_few_snapshots(sim):
    snapshots = []

    class Counting(Ledger):
        def snapshot(self):
            snapshots.append(1)
            return super().snapshot()

    web = await sim.node("web")
    await book(web, *map(str, range(500)))
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", Counting(padding=LARGE))
    assert len(await texts(web)) == 500
    assert len(snapshots) < 20


@pytest.mark.parametrize("end", ["crash", "stop"])
@simulated
async def test_unsaved_events_survive_the_end_of_a_later_handler(sim, end):
    async def hang(agent, text, ctx):
        if text == "e40":
            await asyncio.Event().wait()

    web = await sim.node("web")
    await book(web, *(expected := [f"e{number}" for number in range(60)]))
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", Ledger(hang, LARGE))
    await sim.sleep(15)  # The record is renewed meanwhile.
    await sim.stop("a") if end == "stop" else sim.crash("a")
    await start(sim, "b", Ledger())
    await sim.sleep(5)
    assert await texts(web) == expected


@sizes
@simulated
async def test_event_after_which_the_snapshot_fails_becomes_a_dead_letter_alone(sim, padding):
    async def poison(agent, text, ctx):
        if text == "e40":
            agent.polls = object()

    web = await sim.node("web")
    await book(web, *(expected := [f"e{number}" for number in range(60)]))
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", ledger := Ledger(poison, padding))
    await sim.sleep(300)
    assert await texts(web) == [each for each in expected if each != "e40"]
    assert ["not JSON serializable" in each.reason for each in await web.dead_letters.ls()] == [True]
    assert ledger.calls.count("e0") <= 2


# -- save_checkpoint -----------------------------------------------------------------------------------------------


async def save_and_fail(agent, text, ctx):
    await agent.save_checkpoint(ctx)
    agent.append("later")
    raise ValueError(text)


@sizes
@simulated
async def test_save_checkpoint_finishes_an_event_and_limits_the_rollback(sim, padding):
    web = await sim.node("web")
    await book(web, "one", "two")
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", Ledger(save_and_fail, padding))
    await sim.sleep(60)
    assert await texts(web) == ["one", "two"] == await texts_after_crash(sim, web)
    assert not await web.dead_letters.ls()


@simulated
async def test_request_that_has_saved_is_not_applied_again(sim):
    async def save_and_hang(agent, text, ctx):
        await agent.save_checkpoint(ctx)
        await asyncio.sleep(text == "slow" and 3)

    web = await sim.node("web")
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", Ledger(save_and_hang))
    await start(sim, "b", Ledger())
    assert (await add(web, "quick", id="1")).texts == ["quick"] == (await add(web, "quick", id="1")).texts
    slow = asyncio.create_task(add(web, "slow", id="2", timeout_s=60))
    await sim.sleep(1)
    sim.crash("a")
    with pytest.raises(Refused, match="up to its save_checkpoint"):
        await slow
    assert await texts(web) == ["quick", "slow"]


@simulated
async def test_rollback_works_after_a_takeover_whose_first_attempt_has_failed(sim, monkeypatch):
    web = await sim.node("web")
    await start(sim, "a", Ledger())
    await start(sim, "b", Ledger(failing("bad")))
    await add(web, "one")
    check, errors = CheckpointRunner._check_release, [StorageFailed("no answer in time")]

    async def fail_once(runner, *, has_lease):
        if errors:
            raise errors.pop()
        return await check(runner, has_lease=has_lease)

    monkeypatch.setattr(CheckpointRunner, "_check_release", fail_once)
    await sim.stop("a")
    await sim.sleep(10)
    with pytest.raises(HandlerFailed):
        await add(web, "bad")
    assert (await texts(web), errors) == (["one"], [])
