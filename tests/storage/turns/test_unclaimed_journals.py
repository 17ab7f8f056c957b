"""A journal that nobody has claimed is removed only if its turn was never accepted."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agentbus import AgentBusError
from agentbus._inspection._turns import TurnFinder
from agentbus._turns import _turn_runner
from agentbus._turns._codec import FORMAT, TurnAsked
from agentbus._turns._detached_requests import DetachedRequests
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_sweeper import JournalSweeper
from agentbus.conversations import Ask as Question
from agentbus.errors import SchemaMismatch, StorageFull
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall

from .test_journal_room import ask, press, start
from .world import Ask, Part

DAY_S = 86_400


async def keys_after_sweep(node, bucket):
    await JournalSweeper(node.bus, "press").sweep(bucket)
    return await bucket.keys("press.>")


async def fail_to_accept(node, **options):
    HeldCall(node.bus.shared(DetachedRequests), "detach").release(StorageFull("the log is full"))
    with pytest.raises(AgentBusError, match="the log is full"):
        await ask(node, "order", **options)


@pytest.mark.parametrize("options", [{}, {"id": "7"}])
@simulated
async def test_refused_request_leaves_nothing(sim, options):
    web, bucket = await start(sim, press())
    await fail_to_accept(web, **options)
    await web.remove("press")
    await sim.skip(DAY_S - 100)
    assert await keys_after_sweep(web, bucket)
    await sim.skip(200)
    assert not await keys_after_sweep(web, bucket)


@pytest.mark.parametrize("kind", ["plain", "id", "chosen"])
@simulated
async def test_turn_is_listed_as_queued_only_once_it_is_accepted(sim, kind):
    async def states():
        return [each.state for each in await (await TurnFinder.open(web)).unfinished()]

    options = {"id": "7"} if kind == "id" else {}
    web, _ = await start(sim, press(durable=(lambda ask: ask.text) if kind == "chosen" else True))
    await fail_to_accept(web, **options)
    assert await states() == []
    claim = HeldCall(_turn_runner, "_claim")
    reply = asyncio.create_task(ask(web, "order", **options))
    await claim.reached()
    await sim.sleep(0.1)
    assert await states() == ["waiting"]
    await fail_to_accept(web, **options)
    assert await states() == ["waiting"]
    claim.release()
    assert await reply


@simulated
async def test_turn_that_waits_in_the_log_keeps_its_journal(sim):
    web, bucket = await start(sim)
    await (await web.bus.shared(JournalStore).journal("press", "turn")).begin()
    await web.publish(TurnAsked(format=FORMAT, id="turn"), topic="press.run", durable=True)
    await sim.skip(3 * DAY_S)
    assert await keys_after_sweep(web, bucket)


@pytest.mark.parametrize("is_chosen", [False, True])
@simulated
async def test_late_repetition_of_a_refused_request_keeps_the_journal(sim, is_chosen):
    options = {} if is_chosen else {"id": "7"}
    web, bucket = await start(sim, press(durable=(lambda ask: ask.text) if is_chosen else True))
    await fail_to_accept(web, **options)
    await sim.stop("web")
    await sim.skip(2 * DAY_S)
    web = await sim.restart("web")
    bucket = await web.bus.shared(JournalStore).bucket()
    accepting = HeldCall(web.bus.shared(DetachedRequests), "detach")
    reply = asyncio.create_task(ask(web, "order", **options))
    await accepting.reached()
    keys = await bucket.keys("press.>")
    assert await keys_after_sweep(web, bucket) == keys
    accepting.release()
    assert await reply


@simulated
async def test_detached_request_stays_exactly_as_long_as_its_journal(sim):
    web, bucket = await start(sim, press())
    journal = await web.bus.shared(JournalStore).journal("press", "turn")
    await journal.begin()
    asked = TurnAsked(id="turn", request=bytes(10_000))
    assert await web.bus.shared(DetachedRequests).detach(SimpleNamespace(me="press"), asked, Question())
    await web.remove("press")
    await sim.skip(10 * DAY_S)
    assert len(await keys_after_sweep(web, bucket)) == 2
    await journal.cancel()
    await sim.skip(3601)
    await keys_after_sweep(web, bucket)
    assert not await keys_after_sweep(web, bucket)


@simulated
async def test_dead_letter_of_a_turn_runs_after_its_journal_was_removed(sim, monkeypatch):
    runs = []
    web, bucket = await start(sim, press(lambda _: runs.append("ran")))
    with monkeypatch.context() as patch:
        patch.setattr(DetachedRequests, "load", AsyncMock(side_effect=SchemaMismatch("not now")))
        with pytest.raises(AgentBusError):
            await asyncio.wait_for(web.request(Ask(), Part, to="press", timeout_s=5), 10)
        await sim.sleep(60)
    await sim.skip(9 * DAY_S)
    await sim.sleep(30)  # The log removes the finished event.
    assert not await keys_after_sweep(web, bucket)
    [letter] = await web.dead_letters.ls()
    await web.dead_letters.retry(letter.number)
    await sim.sleep(5)
    assert runs == ["ran"]
