"""Chunks are written in batches, and reach their one reader without a consumer."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import pairwise

import pytest

from agentbus import Agent, rpc
from agentbus._concurrency._tasks import cancel_and_wait
from agentbus._turns import _admission, _journal_feed
from agentbus._turns._codec import HEAD, JournalUpdate, encode
from agentbus._turns._journal_feed import JournalFeeds
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import TurnJournal, key_of
from agentbus._turns._machine import PartEntry, TurnEnded
from agentbus.errors import Closed, TurnCancelled
from agentbus.messaging._durable._realm_event_history import HistoryWriter, follow_history
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport
from tests.entities.journal import simulated

from .world import Ask, Part


def speaker(script, durable=True, **options):
    class Speaker(Agent):
        @rpc(Ask, Part, durable=durable, **options)
        async def speak(self, ask, ctx):
            async for text in script(ctx):
                yield Part(text=text)

    return Speaker()


async def three_steps(ctx):
    for name in "abc":
        await ctx.step("think", asyncio.sleep, 0.25)
        yield await ctx.step(name, asyncio.sleep, 0.25, name)


async def start(sim, script, hosts=3, **options):
    for number in range(hosts):
        await sim.node(f"host-{number}", agents=[speaker(script, **options)])
    return await sim.node("web")


async def timed(sim, node, text=""):
    """Return each chunk with the seconds until its arrival."""
    start_s = sim.now()
    async with node.stream(Ask(text=text), Part, to="speaker") as parts:
        return [(part.text, round(sim.now() - start_s, 2)) async for part in parts]


ON_TIME = [("a", 0.5), ("b", 1.0), ("c", 1.5)]


@pytest.fixture
def watches(monkeypatch):
    """The filters of all consumers that have read journals."""
    found, follow = [], MemoryTransport.follow

    async def record(self, stream, filters, *arguments, **options):
        found.extend(each for each in filters if ".turns." in each)
        return await follow(self, stream, filters, *arguments, **options)

    monkeypatch.setattr(MemoryTransport, "follow", record)
    return found


@simulated
async def test_first_chunk_is_written_at_once_and_further_chunks_in_batches(sim):
    async def words(ctx):
        for number in range(100):
            yield str(number)
            await asyncio.sleep(0.02)

    web = await start(sim, words)
    texts, times = zip(*await timed(sim, web), strict=True)
    assert texts == tuple(map(str, range(100)))
    assert times[0] == 0
    assert max(later - earlier for earlier, later in pairwise(times)) == pytest.approx(0.2)
    assert len(await (await web.bus.shared(JournalStore).bucket()).keys()) <= 14


@simulated
async def test_chunks_do_not_wait_at_a_step_or_at_the_end(sim):
    async def script(ctx):
        for text in "abcd":
            await asyncio.sleep(0.01)
            yield text
            if text == "b":
                await ctx.step("work", asyncio.sleep, 0.05)

    assert await timed(sim, await start(sim, script)) == [("a", 0.01), ("b", 0.02), ("c", 0.08), ("d", 0.09)]


@pytest.mark.slow
@pytest.mark.parametrize(("signed", "durable"), [(False, True), (True, True), (False, lambda ask: ask.text)])
def test_turns_need_no_consumer_and_reach_at_most_one_other_host(signed, durable, watches, monkeypatch):
    nodes, deliver = {}, JournalFeeds._deliver

    def record(self, update):
        nodes.setdefault(update.journal, set()).add(self.inbox)
        deliver(self, update)

    async def scenario(sim):
        web = await start(sim, three_steps, durable=durable)
        assert [await timed(sim, web, str(number)) for number in range(8)] == [ON_TIME] * 8

    monkeypatch.setattr(JournalFeeds, "_deliver", record)
    Simulation(1, signed=signed).run(scenario)
    assert not watches
    assert max(map(len, nodes.values())) == 2


@pytest.mark.extended
@pytest.mark.parametrize("signed", [False, True])
def test_caller_of_a_parked_turn_needs_no_consumer(signed, watches):
    runs = []

    async def script(ctx):
        runs.append(ctx.node)
        yield "before"
        await ctx.sleep(await ctx.step("due", lambda: ctx.clock() + 100) - ctx.clock())
        yield "after"

    async def scenario(sim):
        return await timed(sim, await start(sim, script, concurrency=1))

    assert Simulation(1, signed=signed).run(scenario) == [("before", 0), ("after", 100)]
    assert len(runs) == 2
    assert not watches


@pytest.mark.parametrize("cancelled", [0, 1], ids=["running", "queued"])
@simulated
async def test_cancellation_at_another_host_reaches_the_reader_at_once(sim, cancelled):
    async def script(ctx):
        yield await ctx.step("work", asyncio.sleep, 600, "")

    web = await start(sim, script, hosts=1, concurrency=1)
    async with web.stream(Ask(), Part, to="speaker") as first, web.stream(Ask(), Part, to="speaker") as second:
        await sim.sleep(20)
        reply = (first, second)[cancelled]
        web.bus.shared(JournalFeeds).ports["speaker"] = web._port().named("speaker")
        await (await web.bus.shared(JournalStore).journal("speaker", reply.id)).cancel()
        with pytest.raises(TurnCancelled):
            await asyncio.wait_for(anext(reply), 0.01)


@pytest.mark.parametrize(("lost", "times"), [("b", [0.5, 1.5, 1.5]), ("c", [0.5, 1.0, 4.0])])
@simulated
async def test_lost_update_is_read_from_the_journal(sim, lost, times, monkeypatch):
    send = JournalFeeds.send
    chunk = encode(PartEntry(Part(text=lost).SerializeToString()))
    monkeypatch.setattr(JournalFeeds, "send", lambda self, update, to: chunk in update.value or send(self, update, to))
    assert await timed(sim, await start(sim, three_steps)) == list(zip("abc", times, strict=True))


@pytest.mark.slow
@simulated
async def test_large_chunks_and_a_full_buffer_lose_nothing(sim, monkeypatch):
    monkeypatch.setattr(_journal_feed, "BUFFERED_UPDATES", 1)

    async def script(ctx):
        for text in "abc":
            yield text * 700_000

    web = await start(sim, script)
    for _ in range(3):
        assert await timed(sim, web) == [(text * 700_000, 0) for text in "abc"]


@simulated
async def test_reader_follows_the_notices_if_the_claim_promises_no_updates(sim, watches, monkeypatch):
    web = await start(sim, three_steps, hosts=1)
    await timed(sim, web)
    take = TurnJournal.take
    monkeypatch.setattr(JournalFeeds, "send", lambda *_: None)
    monkeypatch.setattr(
        TurnJournal, "take", lambda self, claim, **options: take(self, replace(claim, reader_inbox=""), **options)
    )
    assert await timed(sim, web) == [("a", 1.0), *ON_TIME[1:]]
    assert not watches


async def followed(sim, node, turn):
    start_s = sim.now()
    async with node.follow(turn, Part) as parts:
        return [(part.text, round(sim.now() - start_s, 2)) async for part in parts]


@pytest.mark.parametrize(("is_lossy", "times"), [(False, [0.5, 1.0, 1.5]), (True, [3.0] * 3)])
@simulated
async def test_followers_need_no_consumer_and_survive_lost_notices(sim, watches, monkeypatch, is_lossy, times):
    if is_lossy:
        monkeypatch.setattr(JournalFeeds, "notify", lambda *_: None)
    web, viewer = await start(sim, three_steps), await sim.node("viewer")
    async with web.stream(Ask(), Part, to="speaker") as answer:
        await sim.sleep(0.001)
        seen = await asyncio.gather(*(followed(sim, viewer, answer.id) for _ in range(3)))
    assert seen == [list(zip("abc", times, strict=True))] * 3
    assert await followed(sim, viewer, answer.id) == [(text, 0) for text in "abc"]
    assert len((await viewer.turn_state(answer.id, Part)).parts) == 3
    assert not watches


@simulated
async def test_follower_catches_up_with_a_long_journal_and_ends_with_its_node(sim):
    async def script(ctx):
        for number in range(100):
            yield await ctx.step(f"step {number}", asyncio.sleep, 0.01, str(number))
        await ctx.sleep(3600)

    web, viewer = await start(sim, script, hosts=1), await sim.node("viewer")
    async with web.stream(Ask(), Part, to="speaker") as answer, viewer.follow(answer.id, Part) as parts:
        await sim.sleep(5)
        assert [(await anext(parts)).text for _ in range(100)] == [str(number) for number in range(100)]
        waiting = asyncio.ensure_future(anext(parts))
        await sim.sleep(1000)
        await sim.stop("viewer")
        with pytest.raises(Closed, match="Follow the turn"):
            await asyncio.wait_for(waiting, 0.1)


@pytest.mark.parametrize("is_followed", [False, True])
@simulated
async def test_polls_for_queued_turns_have_one_rate_for_the_whole_node(sim, monkeypatch, is_followed):
    async def script(ctx):
        yield await ctx.step("work", asyncio.sleep, 600, "")

    reads, last = [], MemoryTransport.last

    async def record(self, stream, subject, **options):
        reads.extend([subject] * (".turns." in subject))
        return await last(self, stream, subject, **options)

    monkeypatch.setattr(_journal_feed, "POLLS_PER_S", 2.0)
    web = await start(sim, script, hosts=1, concurrency=1)
    async with AsyncExitStack() as stack:
        answers = [await stack.enter_async_context(web.stream(Ask(), Part, to="speaker")) for _ in range(40)]
        viewers = [asyncio.create_task(followed(sim, web, answers[0].id)) for _ in range(40 * is_followed)]
        stack.push_async_callback(cancel_and_wait, *viewers)
        await sim.sleep(5)
        monkeypatch.setattr(MemoryTransport, "last", record)
        await sim.sleep(40)
    assert 40 <= len(reads) <= 130 * (1 + is_followed)


@simulated
async def test_burst_of_requests_is_stored_a_few_at_a_time(sim, monkeypatch):
    counts, begin = [0], TurnJournal.begin

    async def counted(self, *arguments):
        counts.append(counts[-1] + 1)
        await sim.sleep(0.01)
        counts.append(counts[-1] - 1)
        return await begin(self, *arguments)

    monkeypatch.setattr(_admission, "CONCURRENT_ACCEPTS", 4)
    monkeypatch.setattr(TurnJournal, "begin", counted)
    web = await start(sim, three_steps, hosts=1)
    assert [len(each) for each in await asyncio.gather(*(timed(sim, web) for _ in range(12)))] == [3] * 12
    assert max(counts) == 4


@simulated
async def test_repeated_chosen_id_is_answered_at_once(sim):
    web = await start(sim, three_steps, durable=lambda ask: "same")
    await timed(sim, web)
    assert await timed(sim, web) == [(text, 0) for text in "abc"]


@simulated
async def test_update_from_another_sender_is_ignored(sim):
    host = await sim.node("host", agents=[speaker(three_steps)])
    web = await sim.node("web")
    async with web.stream(Ask(), Part, to="speaker") as parts:
        await sim.sleep(0.1)
        end = JournalUpdate(journal=key_of("speaker", parts.id), number=2, value=HEAD + encode(TurnEnded()))
        web._port().put(host.bus.inbox, end, 0, "")
        assert [part.text async for part in parts] == list("abc")


@simulated
async def test_history_collects_steady_turns_but_does_not_delay_other_entries(sim):
    node, entries = await sim.node("host"), []
    await follow_history(node.transport, node.subjects.realm, entries.append)
    history = node.bus.shared(HistoryWriter)
    for _ in range(20):
        history.add("turn")
        await sim.sleep(0.05)
    assert 16 <= sum(entry.kind == "turn" for entry in entries) < 20
    history.add("failure")
    await sim.sleep(0.05)
    assert [entry.kind for entry in entries[-21:]] == ["turn"] * 20 + ["failure"]
