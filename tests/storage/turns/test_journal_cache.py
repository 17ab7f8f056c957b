"""The work for a signal does not grow with the turn's journal."""

import asyncio

import pytest

from agentbus._turns import _journal_cache
from agentbus._turns._codec import HEAD, encode, encode_outcome
from agentbus._turns._journal_cache import SHORT_VALUES, JournalCache
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import key_of
from agentbus._turns._machine import StepFinished, StepId
from agentbus._turns._receiving import MANY_SIGNALS
from agentbus._turns._replay_state import ReplayState
from agentbus._turns._waiting import POLL_S
from agentbus.errors import CheckpointInvalid
from tests.entities.journal import simulated

from .signalling import Decision, receiving, reviewer, signals_in_log, started, texts
from .test_signal_storage import SMALL, flood

LONG = SHORT_VALUES + 4


@pytest.fixture
def entries_read(monkeypatch):
    """The entries that any reader has applied to a `ReplayState`."""
    entries, read = [], ReplayState.read

    def record(self, entry):
        entries.append(entry)
        read(self, entry)

    monkeypatch.setattr(ReplayState, "read", record)
    return entries


@pytest.mark.slow
@pytest.mark.parametrize(("pause_s", "work_s"), [(0, 0), (0.3, 0), (0, 0.5)], ids=["burst", "trickle", "backlog"])
@simulated
async def test_work_for_a_signal_does_not_grow_with_the_journal(sim, entries_read, pause_s, work_s):
    count = 40

    async def body(ctx):
        received = []
        for _ in range(count):
            received += await receiving()(ctx)
            await ctx.step("work", asyncio.sleep, work_s)
        return received

    web, turn = await started(sim, reviewer(body), durable=SMALL)
    for number in range(count):
        await turn.signal(Decision(text=str(number)))
        await sim.sleep(pause_s)
    assert await texts(turn) == [str(number) for number in range(count)]
    await sim.sleep(60)
    assert len(entries_read) < 25 * count
    await flood(sim, web)
    assert await signals_in_log(web) == 0


@pytest.mark.slow
@pytest.mark.parametrize(("concurrency", "replays"), [(4, 0), (1, 5)])
@simulated
async def test_turn_with_many_signals_stays_in_a_spare_slot_until_they_pause(sim, concurrency, replays):
    runs = []

    async def body(ctx):
        runs.append(sim.now())
        return await receiving(MANY_SIGNALS + 6)(ctx)

    async def runs_for(count, pause_s):
        runs.clear()
        for _ in range(count):
            await sim.sleep(pause_s)
            await turn.signal(Decision())
        await sim.sleep(1)
        return len(runs)

    _, turn = await started(sim, reviewer(body, concurrency=concurrency))
    assert await runs_for(MANY_SIGNALS, 1) == MANY_SIGNALS
    assert await runs_for(5, 5) == replays
    assert await runs_for(1, POLL_S + 1) == 1
    assert len(await texts(turn)) == MANY_SIGNALS + 6


class Journals:
    """Writes journals of steps, and reads them through a cache."""

    def __init__(self, node):
        self.bus = node._port().bus
        self.cache = JournalCache(self.bus)

    async def write(self, numbers, result="old", turn="t"):
        bucket = await self.bus.shared(JournalStore).bucket()
        for number in numbers:
            step = StepFinished(StepId("step", number), encode_outcome(result))
            await bucket.put(f"{key_of('agent', turn)}.{number}", HEAD + encode(step))

    async def purge(self, numbers):
        bucket = await self.bus.shared(JournalStore).bucket()
        for number in numbers:
            await bucket.purge(f"{key_of('agent', 't')}.{number}")

    async def read(self, turn="t"):
        return list((await self.cache.read("agent", turn)).outcomes.values())


@pytest.mark.parametrize(("kept", "rewritten"), [(0, 0), (LONG - 1, 0), (2, LONG)], ids=["removed", "cut", "rewritten"])
@simulated
async def test_journal_that_was_rolled_back_is_read_again(sim, kept, rewritten):
    journals = Journals(await sim.node("a"))
    await journals.write(range(LONG))
    await journals.read()
    await journals.purge(range(kept, LONG))
    await journals.write(range(kept, kept + rewritten), "new")
    assert await journals.read() == [encode_outcome("old")] * kept + [encode_outcome("new")] * rewritten


@simulated
async def test_gap_after_the_known_values_is_damage(sim):
    journals = Journals(await sim.node("a"))
    await journals.write(range(LONG))
    await journals.read()
    await journals.write([LONG + 1])
    with pytest.raises(CheckpointInvalid, match="incomplete"):
        await journals.read()


@simulated
async def test_cache_keeps_only_the_latest_long_journals(sim, monkeypatch, entries_read):
    monkeypatch.setattr(_journal_cache, "CACHED_BYTES", 2.5 * LONG * _journal_cache.VALUE_BYTES)
    journals = Journals(await sim.node("a"))
    for turn, count in ("a", LONG), ("b", LONG), ("c", LONG), ("short", 2), ("huge", 3 * LONG):
        await journals.write(range(count), turn=turn)
        await journals.read(turn)
    for turn, count in ("b", 0), ("c", 0), ("short", 2), ("huge", 3 * LONG), ("a", LONG):
        entries_read.clear()
        await journals.read(turn)
        assert len(entries_read) == count, turn
