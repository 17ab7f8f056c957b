"""An urgent turn keeps its place when a copy of its agent dies, stalls or stops."""

import asyncio

import pytest

from agentbus import Agent, rpc
from agentbus._turns._backlog import TurnBacklog
from agentbus._turns._parked_turns import QUEUED
from agentbus.middleware import limit
from agentbus.storage._key_value_bucket import Bucket
from agentbus.testing import Simulation
from agentbus.transports.memory._transport import MemoryTransport
from tests.storage.limits.fleet import Lookup, Service, start, turns

pytestmark = pytest.mark.slow


async def submit(web, kind, text, **fields):
    return await web.submit(kind.ask, Lookup(text=text, **fields), to="api", id=text)


async def fail(sim, fault, name):
    if fault == "freeze":
        sim.freeze(name)
        await sim.sleep(12)
        sim.thaw(name)
    elif fault != "none":
        if fault == "crash":
            sim.crash(name)
        await sim.restart(name)


@pytest.mark.parametrize("concurrency", [4, 10])
@pytest.mark.parametrize("fault", ["none", "crash", "freeze", "stop"])
def test_urgent_turn_overtakes_the_turns_that_a_limit_has_called_while_all_hosts_were_busy(fault, concurrency):
    service, is_free = Service(), asyncio.Event()

    class Api(Agent):
        api = limit(running=1)

        @rpc(Lookup, Lookup, durable=True, priority="priority", concurrency=concurrency)
        async def ask(self, lookup, ctx):
            await ctx.step("call", lambda: service.call(lookup, ctx), limit=self.api)
            await ctx.step("wait", self.wait)
            return lookup

        async def wait(self):
            await is_free.wait()

    async def scenario(sim):
        web = await start(sim, Api, "a")
        is_free.set()
        for number in range(20 + 2 * concurrency):
            await submit(web, Api, str(number), seconds=2)
        await sim.sleep(10)
        is_free.clear()
        await sim.sleep(2 * concurrency + 5)
        await fail(sim, fault, "a")
        await sim.sleep(20)
        is_free.set()
        await sim.sleep(1)
        before = len(service.texts)
        await (await submit(web, Api, "urgent", priority=1)).result()
        assert before < 10 + 2 * concurrency
        assert service.texts.index("urgent") - before <= 5
        await sim.until(lambda: len(set(service.finished)) == 21 + 2 * concurrency, timeout_s=90, every_s=1)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("waits_for", ["limit", "signal"])
def test_lost_wake_up_is_repeated_while_a_backlog_fills_all_slots(waits_for, monkeypatch):
    service = Service()

    async def body(agent, lookup, ctx):
        if lookup.text != "urgent":
            await ctx.step("work", lambda: service.call(lookup, ctx), limit=agent.api if lookup.priority else None)
        elif waits_for == "limit":
            await ctx.step("call", lambda: service.call(lookup, ctx), limit=agent.api)
        else:
            await ctx.receive(Lookup, timeout_s=600)

    async def scenario(sim):
        kind = turns(body, limit(1, period_s=10), priority="priority", concurrency=1, signals=(Lookup,))
        web = await start(sim, kind, "ab")
        await (await submit(web, kind, "first", priority=1)).result()
        urgent = await submit(web, kind, "urgent", priority=1)
        for number in range(40):
            await submit(web, kind, str(number), seconds=4)
        await sim.sleep(5)
        with monkeypatch.context() as patch:  # The waker dies between its write and its message.
            patch.setattr(MemoryTransport, "redeliver", lambda *_: None)
            await urgent.signal(Lookup())
            await sim.sleep(6)
        await urgent.result()
        assert sim.now() < 30

    Simulation(seed=1).run(scenario)


def hold_records(monkeypatch, *, are_stored):
    """Let the next write of a queued turn's record wait, before or after it is stored, until the result is set."""
    put, release = Bucket.put, asyncio.Event()

    async def held(bucket, key, value, **options):
        if QUEUED not in key:
            return await put(bucket, key, value, **options)
        monkeypatch.setattr(Bucket, "put", put)
        revision = await put(bucket, key, value, **options) if are_stored else 0
        await release.wait()
        return revision or await put(bucket, key, value, **options)

    monkeypatch.setattr(Bucket, "put", held)
    return release


@pytest.mark.parametrize("are_stored", [False, True])
@pytest.mark.parametrize("fault", ["crash", "freeze", "stop"])
def test_urgent_turn_returns_soon_if_its_host_fails_while_it_queues_the_turn(fault, are_stored, monkeypatch):
    service = Service()

    async def body(_, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx))

    async def scenario(sim):
        kind = turns(body, limit(1), priority="priority", concurrency=1)
        web = await start(sim, kind, "a")
        for number in range(20):
            await submit(web, kind, str(number), seconds=3)
        await sim.sleep(1)
        hold_records(monkeypatch, are_stored=are_stored)
        urgent = await submit(web, kind, "urgent", priority=1)
        await sim.sleep(0.1)
        await sim.node("b", agents={"api": kind()})
        await fail(sim, fault, "a")
        await urgent.result()
        assert sim.now() < 20
        await sim.sleep(60)
        assert service.texts.count("urgent") == 1

    Simulation(seed=1).run(scenario)


async def queue_unnoticed(sim, service, monkeypatch):
    """Let the busy host "a" store the record of an urgent turn without learning of it, and let "b" take the turn.

    Returns the agent, the caller, the turn, and a function that ends the lag of the watch.
    """
    note, missed = TurnBacklog.note, []

    async def body(_, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx))

    def note_late(backlog, entry):
        if (backlog, entry.key) == (missed[0][0], missed[0][1].key) if missed else backlog._unstored:
            missed.append((backlog, entry))
        else:
            note(backlog, entry)

    def catch_up():
        monkeypatch.setattr(TurnBacklog, "note", note)
        for backlog, entry in missed:
            backlog.note(entry)

    kind = turns(body, limit(1), priority="priority", concurrency=1)
    web = await start(sim, kind, "a")
    await submit(web, kind, "first", seconds=4)
    await sim.sleep(1)
    hold_records(monkeypatch, are_stored=True)
    monkeypatch.setattr(TurnBacklog, "note", note_late)
    urgent = await submit(web, kind, "urgent", priority=1, seconds=8)
    await sim.sleep(0.1)
    await sim.node("b", agents={"api": kind()})
    await sim.sleep(0.1)
    assert service.running == ["a", "b"]
    return kind, web, urgent, catch_up


def test_late_delay_of_a_stalled_host_does_not_hold_up_a_turn_that_another_host_has_taken(monkeypatch):
    async def scenario(sim):
        _, _, urgent, catch_up = await queue_unnoticed(sim, Service(), monkeypatch)
        sim.crash("b")
        catch_up()
        await urgent.result()
        assert sim.now() < 25

    Simulation(seed=1).run(scenario)


def test_turn_runs_once_if_its_host_stops_before_it_has_learned_that_the_record_is_stored(monkeypatch):
    service = Service()

    async def scenario(sim):
        kind, web, urgent, _ = await queue_unnoticed(sim, service, monkeypatch)
        await sim.node("c", agents={"api": kind()})
        for text in "xy":  # The next delivery then goes to the idle host.
            await submit(web, kind, text)
        await sim.stop("a")
        await urgent.result()
        assert service.texts.count("urgent") == 1

    Simulation(seed=1).run(scenario)
