"""A turn, a signal and a submission take few serial round trips to the broker, and no shortcut trusts a stale watch."""

import asyncio

import pytest

from agentbus import Agent, rpc
from agentbus._turns._codec import WaitingTurn
from agentbus._turns._journal_writer import TurnJournal
from agentbus._turns._parked_turns import ParkedTurns, ParkedTurnsByBehavior
from agentbus.errors import StorageFailed
from agentbus.storage._store_interface import Entry
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport
from tests.entities.journal import simulated

from .signalling import DAY_S, Case, Decision, receiving, reviewer, started, status, texts

ROUND_TRIP_S = 0.01
"""The simulated broker delays each request with its reply once."""


def timing(sim, received_s):
    async def body(ctx):
        decision = await ctx.receive(Decision, timeout_s=DAY_S)
        received_s.append(sim.now())
        return [decision.text]

    return reviewer(body)


def round_trips(seconds):
    return round(seconds / ROUND_TRIP_S, 1)


def test_parked_turn_has_its_signal_after_few_round_trips():
    async def scenario(sim):
        received_s = []
        _, turn = await started(sim, timing(sim, received_s))
        sim.link(delay_s=(ROUND_TRIP_S, ROUND_TRIP_S))
        sent_s = sim.now()
        await turn.signal(Decision())
        await turn.result()
        return round_trips(received_s[0] - sent_s)

    assert Simulation().run(scenario) <= 11


@pytest.mark.parametrize(("chosen", "expected"), [(None, 1), ("other", 2)])
def test_submit_reads_only_if_its_id_can_be_in_use(chosen, expected):
    async def scenario(sim):
        web, _ = await started(sim, kind := timing(sim, []))
        sim.link(delay_s=(ROUND_TRIP_S, ROUND_TRIP_S))
        sent_s = sim.now()
        await web.submit(kind.review, Case(), to="review", id=chosen)
        return round_trips(sim.now() - sent_s)

    assert Simulation().run(scenario) == expected


class Reviewer(Agent):
    @rpc(Case, Decision, durable=True)
    async def review(self, _, ctx):
        for name in "abc":
            await ctx.step(name, asyncio.sleep, 0)
        return Decision()


@pytest.mark.parametrize(("how", "writes"), [("request", 7), ("request with an id", 8), ("submit", 8)])
@simulated
async def test_turn_with_three_steps_needs_only_single_writes_until_its_end(sim, monkeypatch, how, writes):
    def recording(name):
        operation = getattr(MemoryTransport, name)
        return lambda *arguments, **options: calls.append(name) or operation(*arguments, **options)

    calls = []
    node = await sim.node("host", agents=[Reviewer()])
    await (await node.submit(Reviewer.review, Case(), to="reviewer")).result()
    await node.request(Reviewer.review, Case(), to="reviewer")
    await sim.sleep(0.1)
    for name in ("store", "store_all", "last", "last_confirmed", "after"):
        monkeypatch.setattr(MemoryTransport, name, recording(name))
    if how == "submit":
        await node.submit(Reviewer.review, Case(), to="reviewer")
    else:
        await node.request(Reviewer.review, Case(), to="reviewer", id=None if how == "request" else "7")
    await sim.sleep(0.01)  # The history's entry follows later.
    assert calls == ["store"] * writes + ["after"] * (how != "request")  # This read finds the turns that await it.


def stop_watch(sim, monkeypatch, *, is_woken):
    """Make the host believe that the turn's present wait is stored for ever."""
    parked = sim.running("a")._port().bus.shared(ParkedTurnsByBehavior)["review", "review"]
    [(key, known)] = parked._known.items()
    wait = WaitingTurn.FromString(known.value)
    wait.woken = is_woken
    stale = Entry(key=key, value=wait.SerializeToString(), revision=known.revision)
    monkeypatch.setattr(parked, "watched", lambda _: stale)


@pytest.mark.parametrize("is_woken", [False, True])
@simulated
async def test_stale_watch_does_not_delay_a_signal(sim, monkeypatch, is_woken):
    _, turn = await started(sim, reviewer(receiving(2, timeout_s=DAY_S)))
    stop_watch(sim, monkeypatch, is_woken=is_woken)
    for text in "ab":
        await turn.signal(Decision(text=text))
        await sim.sleep(0.2)
    assert await status(turn) == "completed"
    assert await texts(turn) == ["a", "b"]


@simulated
async def test_stale_watch_does_not_reset_the_attempts_of_a_failing_turn(sim, monkeypatch):
    async def fail(self, *arguments, **options):
        await take(self, *arguments, **options)
        raise StorageFailed("the journal is unavailable")

    async def body(ctx):
        attempts.append(ctx.delivery.attempt)
        return [(await ctx.receive(Decision, timeout_s=DAY_S)).text]

    attempts, take = [], TurnJournal.take
    _, turn = await started(sim, reviewer(body))
    stop_watch(sim, monkeypatch, is_woken=True)
    monkeypatch.setattr(TurnJournal, "take", fail)
    await turn.signal(Decision())
    await sim.sleep(60)
    monkeypatch.setattr(TurnJournal, "take", take)
    assert await texts(turn) == [""]
    assert attempts[-1] > 4


@pytest.mark.parametrize("error", [StorageFailed("no reply"), asyncio.CancelledError()], ids=["failure", "restart"])
@simulated
async def test_attempt_is_not_charged_if_it_ends_with_the_removal_of_the_wait(sim, monkeypatch, error):
    async def delete_and_fail(self, *arguments):
        monkeypatch.setattr(ParkedTurns, "_delete", delete)
        await delete(self, *arguments)
        raise error

    async def body(ctx):
        decision = await ctx.receive(Decision, timeout_s=DAY_S)
        worker = sim.running("a")._port().bus.shared(ParkedTurnsByBehavior)["review", "review"]._worker
        charged.append((await worker._settler.store.stored(ctx._inbound.job)).charged)
        return [decision.text]

    charged, delete = [], ParkedTurns._delete
    _, turn = await started(sim, reviewer(body))
    monkeypatch.setattr(ParkedTurns, "_delete", delete_and_fail)
    monkeypatch.setattr(ParkedTurns, "_has_progressed", lambda *_: asyncio.sleep(0, False))
    await turn.signal(Decision())
    await turn.result()
    assert charged == [1]


@simulated
async def test_turn_that_is_cancelled_after_the_read_of_its_journal_does_not_continue(sim, monkeypatch):
    async def read_and_cancel(self):
        is_open = await read_ahead(self)
        await turn.cancel()
        return is_open

    async def body(ctx):
        runs.append(ctx.node)
        return [(await ctx.receive(Decision, timeout_s=DAY_S)).text]

    runs, read_ahead = [], TurnJournal.read_ahead
    _, turn = await started(sim, reviewer(body))
    monkeypatch.setattr(TurnJournal, "read_ahead", read_and_cancel)
    await turn.signal(Decision())
    await sim.sleep(5)
    assert (await status(turn), runs) == ("cancelled", ["a"])
