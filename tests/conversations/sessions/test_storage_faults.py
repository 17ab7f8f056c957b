"""Sessions while writes are stored late, reads are stale, and processes die."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Context, every
from agentbus.conversations._chat_types import Said
from agentbus.conversations._turn_history import TurnHistory
from agentbus.conversations.sessions import SessionLost, delete_session, read_session, session
from agentbus.conversations.sessions._history_store import HistoryStore
from agentbus.errors import CheckpointInvalid, ConfigurationError, DeadlineExceeded, StorageFailed
from agentbus.testing import Simulation
from tests.storage.fault_seeds import SEEDS

from .test_session import clerk

NODES = ("a", "b")
YEAR_S = 365 * 86400.0


def long(number: int) -> Said:
    """Return a message that is too large for the head of a history."""
    return Said("user", f"{number}" + " " * 5000)


class Log:
    """The numbers of the messages that were sent, acknowledged and reported as not stored."""

    def __init__(self) -> None:
        self.sent = 0
        self.stored: list[int] = []
        self.refused: set[int] = set()
        self.wrong: list[list[int]] = []

    def check(self, found: list[int], stored: list[int]) -> None:
        once = len(set(found)) == len(found)
        if not once or [number for number in found if number in stored] != stored or self.refused & set(found):
            self.wrong.append(found)


class Writer(Agent):
    def __init__(self, log: Log) -> None:
        self.log = log

    @every(8.0)
    async def write(self, ctx: Context) -> None:
        try:
            await self.take_turn(ctx)
        except CheckpointInvalid:
            self.log.wrong.append([])

    async def take_turn(self, ctx: Context) -> None:
        log, before = self.log, list(self.log.stored)
        with suppress(StorageFailed, DeadlineExceeded):
            async with session(ctx, "anna", limit=1 << 20) as conversation:
                log.check([int(said.text) for said in conversation.said], before)
                for _ in range(3):
                    number = log.sent = log.sent + 1
                    said = long(number) if ctx.rng.random() < 0.4 else Said("user", f"{number}")
                    for attempt in range(ctx.rng.choice((1, 8))):  # a caller may repeat the call, or go on
                        try:
                            await conversation.add(said)
                        except SessionLost:
                            log.refused |= set() if attempt else {number}
                            return
                        except StorageFailed:
                            continue
                        log.stored.append(number)
                        break


@pytest.mark.parametrize("seed", SEEDS)
def test_a_session_has_each_acknowledged_message_once(seed: int) -> None:
    log = Log()

    async def scenario(sim: Simulation) -> None:
        for name in NODES:
            await sim.node(name, agents={"writer": Writer(log)})
        longest_s = sim.rng.choice((45.0, 45.0, 150.0))
        often = sim.rng.choice((0.01, 0.05))
        sim.storage_faults(late_write=often, undecided=often / 2, stale_read=0.5, delay_s=(1.0, longest_s))
        for _ in range(3):
            await sim.sleep(sim.rng.uniform(0.0, 40.0))
            sim.crash(name := sim.rng.choice(NODES))
            await sim.restart(name)
        sim.storage_faults()
        count = len(log.stored)
        await sim.until(lambda: len(log.stored) > count + 3, timeout_s=longest_s + 45.0, every_s=1.0)
        reader, before = await sim.node("reader"), list(log.stored)
        found = await read_session(reader.transport, reader.bus.subjects.realm, "writer", "anna")
        log.check([int(said.text) for said in found or ()], before)

    Simulation(seed).run(scenario)
    assert not log.wrong, log.stored


@pytest.mark.parametrize("fault", ["late_write", "undecided"])
@pytest.mark.parametrize("delay_s", [40.0, 140.0])
@pytest.mark.parametrize("first", [Said("user", "short"), long(1)], ids=["head", "segment"])
def test_an_unacknowledged_addition_does_not_lose_the_session(fault: str, delay_s: float, first: Said) -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        async with session(ctx, "anna") as conversation:
            await sim.sleep(0.3)
            sim.storage_faults(**{fault: 1.0}, delay_s=(delay_s, delay_s))
            adding = asyncio.create_task(conversation.add(first))
            await sim.sleep(0.1)
            sim.storage_faults()
            with pytest.raises(StorageFailed):
                await adding
            await sim.sleep(delay_s - 35.0)
            await conversation.add(first)
            await conversation.add(long(2))
            assert list(conversation.said) == [first, long(2)]
        assert await read_session(ctx.transport, ctx.realm, "clerk", "anna") == (first, long(2))

    Simulation(1).run(scenario)


def test_a_stale_segment_does_not_shorten_the_history() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        for number in range(12):
            async with session(ctx, "anna") as conversation:
                assert list(conversation.said) == [long(earlier) for earlier in range(number)]
                await conversation.add(long(number))
            sim.storage_faults(stale_read=0.6)
            await sim.sleep(1.0)

    Simulation(1).run(scenario)


def test_a_stale_read_does_not_hide_a_session() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        async with session(ctx, "anna") as conversation:
            await conversation.add(long(1))
        sim.storage_faults(stale_read=1.0)
        assert await read_session(ctx.transport, ctx.realm, "clerk", "anna") == (long(1),)
        assert await delete_session(ctx.transport, ctx.realm, "clerk", "anna")

    Simulation(1).run(scenario)


@pytest.mark.parametrize("years", [30, 45, 60, 100])
def test_a_session_can_be_kept_for_decades(years: int) -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        async with session(ctx, "anna", keep_s=years * YEAR_S) as conversation:
            await conversation.add(long(1))
        assert await read_session(ctx.transport, ctx.realm, "clerk", "anna") == (long(1),)

    Simulation(1).run(scenario)


def test_a_refused_write_reaches_the_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(self: HistoryStore, data: bytes) -> None:
        raise ConfigurationError("the write is invalid")

    async def scenario(sim: Simulation) -> None:
        async with session(await clerk(sim, "a"), "anna") as conversation:
            history = await TurnHistory.begin(conversation)
            with pytest.raises(ConfigurationError, match="the write is invalid"):
                await history.add(long(1))

    monkeypatch.setattr(HistoryStore, "add", refuse)
    Simulation(1).run(scenario)


def test_a_waiting_turn_reports_an_outage() -> None:
    async def scenario(sim: Simulation) -> None:
        async def wait() -> None:
            async with session(second, "anna"):
                pass

        first, second = await clerk(sim, "a"), await clerk(sim, "b")
        async with session(first, "anna"):
            waiting = asyncio.create_task(wait())
            await sim.sleep(2.0)
            sim.crash("broker")
            with pytest.raises(StorageFailed, match="the storage did not answer"):
                await waiting
            await sim.restart("broker")

    Simulation(1).run(scenario)
