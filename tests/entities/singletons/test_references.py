"""A rollback is exact although other code refers to the state's objects, or else the agent gets a new instance."""

import asyncio
import json

import pytest

from agentbus import Context, HandlerFailed, Refused, lifespan, rpc
from tests.entities.journal import simulated

from .ledger import LARGE, Add, Entries, Ledger, Peek, add, book, restarts, start, texts, texts_after_crash
from .notes import IN_PLACE, RESTARTED, InnerList, Notes, Writer


@pytest.mark.parametrize("kind", IN_PLACE + RESTARTED)
@simulated
async def test_changes_after_a_rollback_are_saved(sim, kind):
    web = await sim.node("web")
    await start(sim, "a", kind())
    for expected in (["ok"], ["ok", "ok"]):
        with pytest.raises(Refused):
            await add(web, "bad")
        assert (await add(web, "ok")).texts == expected == await texts(web, Peek)
    assert len(restarts(sim)) == (2 if kind in RESTARTED else 0)
    assert await texts_after_crash(sim, web, kind()) == ["ok", "ok"] == await texts(web, Peek)


@pytest.mark.parametrize("kind", RESTARTED)
@simulated
async def test_event_that_restarts_the_agent_becomes_a_dead_letter(sim, kind):
    web = await sim.node("web")
    await start(sim, "a", kind())
    await book(web, "one", "bad", "two")
    await sim.sleep(300)
    assert (await texts(web), len(await web.dead_letters.ls())) == (["one", "two"], 1)


@simulated
async def test_restart_amid_events_that_share_a_snapshot_loses_nothing_and_fails_no_other_request(sim):
    web = await sim.node("web")
    expected = ["x" * LARGE, *map(str, range(60))]
    await book(web, *expected[:40], "bad", *expected[40:])
    sim.link(delay_s=(0.005, 0.005))
    await start(sim, "a", InnerList())
    await sim.sleep(300)
    assert (await texts(web), len(await web.dead_letters.ls())) == (expected, 1)
    results = await asyncio.gather(*(add(web, text) for text in ("bad", "1", "2")), return_exceptions=True)
    assert [isinstance(each, Entries) or each.retryable for each in results] == [False, True, True]


@pytest.mark.parametrize("kind", RESTARTED)
@simulated
async def test_refusal_without_a_change_restarts_nothing(sim, kind):
    class Careful(kind):
        @rpc(Add, Entries)
        async def add(self, add: Add, ctx: Context) -> Entries:
            raise Refused(str(self.read()))

    node = await start(sim, "a", Careful())
    await book(node, "one")
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await texts(node), restarts(sim)) == (["one"], [])


@pytest.mark.parametrize("is_nested", [False, True])
@simulated
async def test_rollback_resets_a_derived_value_although_the_snapshot_is_equal(sim, is_nested):
    failures = [ValueError("once")]

    class Unique(Notes):
        def __init__(self):
            self.items = Writer([])
            self.seen = set()
            self.items.seen = set()

        def restore(self, state):
            self.items = Writer(json.loads(state))
            self.seen = set(self.read())
            self.items.seen = set(self.seen)

        def read(self):
            return self.items.items

        def write(self, text):
            seen = self.items.seen if is_nested else self.seen
            if text not in seen:
                seen.add(text)
                if failures:
                    raise failures.pop()
                self.items.write(text)

    node = await start(sim, "a", Unique())
    await book(node, "one")
    assert await texts(node) == ["one"]


@pytest.mark.parametrize("setting", ["EUR", {"currency": "EUR"}])
@simulated
async def test_setting_from_after_the_constructor_is_no_state(sim, setting):
    class Labelled(Notes):
        def __init__(self):
            self.items = []
            self.label = None
            self.limit = 0

        def snapshot(self):
            return json.dumps([self.label, self.items]).encode()

        def restore(self, state):
            self.items = json.loads(state)[1][: self.limit]

        def read(self):
            return [*self.items, str(self.label)]

    agent = Labelled()
    agent.label, agent.limit = setting, 5
    node = await start(sim, "a", agent)
    await add(node, "one")
    with pytest.raises(Refused):
        await add(node, "bad")
    assert await texts(node) == ["one", str(setting)] == await texts(node, Peek)


@simulated
async def test_read_only_method_accepts_a_snapshot_with_the_time(sim):
    class Stamped(Notes):
        def snapshot(self):
            return json.dumps([int(asyncio.get_running_loop().time()), self.items]).encode()

        def restore(self, state):
            self.items = json.loads(state)[1]

    node = await start(sim, "a", Stamped())
    await add(node, "one")
    for _ in range(4):
        assert await texts(node, Peek) == ["one"]
        await sim.sleep(1.1)


# -- other tasks ---------------------------------------------------------------------------------------------------


async def after(delay_s, value):
    await asyncio.sleep(delay_s)
    return value


async def append_later(agent):
    await asyncio.sleep(1)
    agent.items.append("late")


async def append_to_held_list(agent):
    agent.items.append(await after(1, "late"))


async def fail():
    raise ValueError("sibling")


@pytest.mark.parametrize("sibling", [append_later, append_to_held_list])
@simulated
async def test_task_of_a_failed_handler_cannot_change_the_state(sim, sibling):
    class Gathering(Notes):
        @rpc(Add, Entries)
        async def add(self, add: Add, ctx: Context) -> Entries:
            await asyncio.gather(sibling(self), fail())

    web = await sim.node("web")
    await start(sim, "a", Gathering())
    with pytest.raises(HandlerFailed):
        await add(web, "bad")
    await sim.sleep(10)
    assert await texts(web) == [] == await texts_after_crash(sim, web, Notes())


class Fetching(Notes):
    @lifespan
    async def fetch(self, ctx):
        await asyncio.sleep(0.1)
        if "fetched" not in self.items:
            self.items.append(await after(2, "fetched"))
        await asyncio.Event().wait()

    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        self.items.append("bad")
        await asyncio.sleep(float(add.text))
        raise Refused("no")


@pytest.mark.parametrize(("handler_s", "restart_count"), [(0, 0), (1, 0), (3, 1)])
@simulated
async def test_background_task_that_holds_a_list_never_loses_its_change_in_silence(sim, handler_s, restart_count):
    node = await start(sim, "a", Fetching())
    await sim.sleep(0.5)
    with pytest.raises(Refused):
        await add(node, str(handler_s))
    await sim.sleep(10)
    assert (await texts(node), len(restarts(sim))) == (["fetched"], restart_count)


@simulated
async def test_restart_after_a_rollback_keeps_an_earlier_background_change(sim):
    node = await start(sim, "a", agent := InnerList())
    agent.pages["first"].append("background")
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (await texts(node), len(restarts(sim))) == (["background"], 1)


class Locking(Ledger):
    def __init__(self, padding, changes_first):
        super().__init__(padding=padding)
        self.lock = asyncio.Lock()
        self.changes_first = changes_first

    @lifespan
    async def poll(self, ctx):
        await asyncio.sleep(0.1)
        async with self.lock:
            await asyncio.sleep(2)
            self.append("poll")
            await self.save_checkpoint(ctx)
        await asyncio.Event().wait()

    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        if self.changes_first:
            self.append("early")
        async with self.lock:
            self.append(add.text)
        return self.entries()


@pytest.mark.parametrize("padding", [0, LARGE])
@simulated
async def test_background_task_saves_while_a_handler_waits_for_its_lock(sim, padding):
    web = await sim.node("web")
    await start(sim, "a", Locking(padding, changes_first=False))
    await sim.sleep(1)
    assert (await add(web, "one")).texts == ["poll", "one"] == await texts_after_crash(sim, web)


@simulated
async def test_background_save_gives_up_if_it_would_include_half_of_a_handler(sim):
    web = await sim.node("web")
    await start(sim, "a", Locking(0, changes_first=True))
    await sim.sleep(1)
    request = asyncio.create_task(add(web, "one", timeout_s=600))
    await sim.sleep(70)
    assert "save after releasing the lock" in str(sim.logs)
    await asyncio.gather(request, return_exceptions=True)


@simulated
async def test_rollback_resets_what_only_the_snapshot_shows(sim):
    class Counting(Notes):
        def __init__(self):
            self.items = []
            self.refusals = 0

        def snapshot(self):
            return json.dumps([self.refusals, self.items]).encode()

        def restore(self, state):
            self.items = json.loads(state)[1]

        def write(self, text):
            self.refusals += 1

    node = await start(sim, "a", agent := Counting())
    with pytest.raises(Refused):
        await add(node, "bad")
    assert (agent.refusals, restarts(sim)) == (0, [])
