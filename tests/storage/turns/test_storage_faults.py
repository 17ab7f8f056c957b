"""Durable turns while writes are stored late, reads are stale, and processes die."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from agentbus import Node
from agentbus._turns._codec import HEAD, TurnCancelled, WithdrawTurn, encode
from agentbus._turns._journal_feed import JournalFeeds
from agentbus._turns._journal_reader import JournalReader
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import key_of
from agentbus._turns._machine import PartEntry, TurnClaimed, TurnEnded
from agentbus.errors import AgentBusError, StorageFailed, Unauthorized
from agentbus.storage import Bucket
from agentbus.storage.turns import TurnInterrupted, TurnNotFound
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport
from tests.storage.fault_seeds import SEEDS

from .test_resuming import Baker
from .world import Ask, Books, Clerk, Part, whole

WORKERS = ("one", "two")


async def buy(buyer: Node, what: str) -> list[str]:
    async with buyer.stream(Clerk.sell, Ask(text=what), to="clerk") as answer:
        return [part.text async for part in answer]


def value_of(text: str) -> bytes:
    return HEAD + encode(PartEntry(Part(text=text).SerializeToString()))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_turn_completes_once_or_never_runs(seed: int) -> None:
    books, answers = Books(), dict[str, list[str]]()

    async def order(buyer: Node, what: str) -> None:
        got = list[str]()
        try:
            async with buyer.stream(Clerk.sell, Ask(text=what), to="clerk") as answer:
                async for part in answer:
                    got.append(part.text)
        except TurnInterrupted as interrupted:
            await faults_ended.wait()
            with suppress(TurnNotFound):
                async with buyer.follow(interrupted.turn, Part, after=len(got)) as rest:
                    got += [part.text async for part in rest]
        except AgentBusError as error:
            assert error.retryable, error  # noqa: PT017 - the request may also succeed
        answers[what] = got

    async def scenario(sim: Simulation) -> None:
        for name in WORKERS:
            await sim.node(name, agents=[Clerk(books)])
        buyer = await sim.node("buyer")
        sim.link(delay_s=(0.0, 0.01))
        longest_s = sim.rng.choice((45.0, 45.0, 150.0))
        sim.storage_faults(late_write=0.08, undecided=0.04, stale_read=0.4, delay_s=(1.0, longest_s))
        orders = list[asyncio.Task[None]]()
        for number in range(5):
            orders.append(asyncio.create_task(order(buyer, f"boat {number}")))
            await sim.sleep(sim.rng.uniform(0.0, sim.rng.choice((0.1, 2.0, 30.0))))
            if sim.rng.random() < 0.6:
                sim.crash(name := sim.rng.choice(WORKERS))
                await sim.restart(name)
        sim.storage_faults()
        await sim.sleep(longest_s + 15.0)  # the last late write is decided, and its turn is delivered again
        faults_ended.set()
        async with asyncio.timeout(30.0):
            await asyncio.gather(*orders)
        assert await buy(buyer, "oar") == whole("buyer", "oar")

    faults_ended = asyncio.Event()
    Simulation(seed).run(scenario)
    assert len(answers) == 5
    for what, got in answers.items():  # `Books` also fails the turn if a finished step runs again
        ran = any(step.startswith(what) for step in books.called)
        assert got == (whole("buyer", what) if ran else []), what


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [40.0, 200.0])
def test_a_step_is_not_repeated_if_the_write_of_its_result_is_never_decided(delay_s: float) -> None:
    books = Books()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Clerk(books)])
        buying = asyncio.create_task(buy(await sim.node("buyer"), "boat"))
        await sim.sleep(0.4)
        sim.storage_faults(undecided=1.0, delay_s=(delay_s, delay_s))
        await sim.sleep(0.2)
        sim.storage_faults()
        assert await buying == whole("buyer", "boat")
        assert delay_s < sim.now() < delay_s + 5.0

    Simulation(1).run(scenario)
    assert books.called == ["boat: reserve", "boat: pay", "boat: send"]


def test_a_stale_read_does_not_drop_a_turn_whose_process_died() -> None:
    async def scenario(sim: Simulation) -> None:
        shelf = (await sim.node("one")).bus.shared(JournalStore)
        await shelf.bucket()
        await sim.sleep(20.0)
        await (await shelf.journal("clerk", "turn")).begin()
        sim.storage_faults(stale_read=1.0)
        journal = await shelf.journal("clerk", "turn")
        assert await journal.exists()
        assert await journal.take(TurnClaimed("event", "one"), first=False) is not None

    Simulation(1).run(scenario)


def test_a_stale_read_does_not_hide_a_turn() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("one", agents=[Clerk(Books())])
        async with node.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            await anext(answer)
        sim.storage_faults(stale_read=1.0)
        assert (await node.turn_state(answer.id, Part)).status == "running"
        await node.cancel(answer.id)
        sim.storage_faults()
        assert (await node.turn_state(answer.id, Part)).status == "cancelled"

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("fault", ["undecided", "late_write"])
def test_a_turn_whose_event_is_not_acknowledged_is_withdrawn(fault: str, killed: bool) -> None:
    books = Books()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Clerk(books)])
        buyer = await sim.node("buyer")
        await buy(buyer, "oar")
        bucket = await buyer.bus.shared(JournalStore).bucket()
        async with bucket.watch("clerk.turns.*.0") as begun:
            await anext(begun)
            sim.link("one", delay_s=(0.1, 0.1))
            buying = asyncio.create_task(buy(buyer, "boat"))
            await anext(begun)
        sim.storage_faults(**{fault: 1.0}, delay_s=(100.0, 100.0))
        await sim.sleep(1.0)
        sim.storage_faults()
        if killed:
            sim.crash("one")
            await sim.restart("one")
        with pytest.raises(StorageFailed, match="has not run and never will") as raised:
            await asyncio.wait_for(buying, 46.0)
        assert raised.value.retryable
        await sim.sleep(100.0)
        assert await buy(buyer, "sail") == whole("buyer", "sail")

    Simulation(1).run(scenario)
    assert not [step for step in books.called if step.startswith("boat")]


def test_a_request_with_its_own_id_can_be_sent_again_if_it_was_not_accepted() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        await (await buyer.bus.shared(JournalStore).journal("baker", "order 1")).begin()
        sim.storage_faults(undecided=1.0, delay_s=(10.0, 10.0))
        async with buyer.stream(Baker.bake, Ask(text="1"), to="baker") as answer:
            await sim.sleep(1.0)
            sim.storage_faults()
            sim.crash("one")
            await sim.restart("one")
            with pytest.raises(AgentBusError) as raised:
                await anext(answer)
        assert raised.value.retryable
        assert (await buyer.request(Baker.bake, Ask(text="1"), to="baker")).text == "baking done"

    Simulation(1).run(scenario)


def test_only_its_caller_can_withdraw_a_turn() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Baker()])
        with pytest.raises(Unauthorized, match="Only its caller"):
            await (await sim.node("buyer")).request(WithdrawTurn(id="order 1"), TurnCancelled, to="baker")

    Simulation(1).run(scenario)


@pytest.fixture
def silent_watches(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Each item of the result makes one new watch deliver nothing, as on a replica that is cut off."""
    silent, follow = list[bool](), MemoryTransport.follow

    async def lagging(self: MemoryTransport, stream: str, filters: Any, receiver: Any, **options: Any) -> object:
        return await follow(self, stream, filters, (lambda _: None) if silent and silent.pop() else receiver, **options)

    monkeypatch.setattr(MemoryTransport, "follow", lagging)
    return silent


def test_a_listing_ends_although_its_watch_lags(silent_watches: list[bool]) -> None:
    async def scenario(sim: Simulation) -> None:
        bucket = await Bucket.open((await sim.node("one")).transport, "shelf", realm="agentbus")
        await bucket.put("key", b"value")
        silent_watches.append(True)
        assert await asyncio.wait_for(bucket.keys(), 2.0) == ("key",)

    Simulation(1).run(scenario)


@pytest.mark.parametrize("same", [True, False])
def test_a_reader_skips_a_value_that_arrives_again_unless_it_differs(same: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        bus = (await sim.node("one")).bus
        bucket, key = await bus.shared(JournalStore).bucket(), key_of("clerk", "turn")
        async with JournalReader(bus.shared(JournalFeeds), bucket, "turn", Part, agent="clerk") as reader:
            await bucket.put(f"{key}.0", HEAD)
            await bucket.put(f"{key}.1", value_of("first"))
            assert await reader.next() == Part(text="first")
            await bucket.put(f"{key}.0", HEAD)
            await bucket.put(f"{key}.1", value_of("first" if same else "other"))
            await bucket.put(f"{key}.2", HEAD + encode(TurnEnded()))
            if same:
                assert await reader.next() is None
            else:
                with pytest.raises(TurnNotFound):
                    await reader.next()

    Simulation(1).run(scenario)


def test_a_follower_reports_an_outage_and_not_a_missing_turn() -> None:
    async def scenario(sim: Simulation) -> None:
        async with (await sim.node("one")).follow("turn", Part) as answer:
            sim.crash("broker")
            with pytest.raises(StorageFailed, match="no link"):
                await anext(answer)
        await sim.restart("broker")

    Simulation(1).run(scenario)
