"""Reminders follow their commits and the broker's clock, and can be cancelled even as dead letters."""

import asyncio

import pytest

from agentbus.entities import _changes, _dead_letters, _dead_reminders, reminder
from agentbus.entities._codec import DeleteEntityKey, EntityKeyDeleted
from tests.rare_moments import HeldCall

from .guards.copies import NEIGHBOR, Watched, changes_a_key, start
from .journal import Cancel, Ring, lines, note, simulated
from .test_commits import delay_commits
from .test_rewinds import move_clock


class Scripted(Watched):
    """Runs `script[line]` in the handler of a line, and lists the times of all handlers."""

    def __init__(self, failing=None, **script):
        super().__init__(failing)
        self.script = script
        self.times = []

    async def write(self, text, ctx):
        self.times.append(ctx.time_s)
        if text in self.script:
            self.script[text](ctx)
        await super().write(text, ctx)

    @reminder(Ring, max_deliver=1)
    async def ring(self, ring, ctx):
        await self.write(ring.text, ctx)


class Retrying(Scripted):
    @reminder(Ring)
    async def ring(self, ring, ctx):
        await self.write(ring.text, ctx)


def then(text, after_s=0, **options):
    return lambda ctx: ctx.remind(text, Ring(text=text), after_s=after_s, **options)


async def retry_letters(node):
    for letter in await node.dead_letters.ls():
        await node.dead_letters.retry(letter.number)


@pytest.mark.parametrize(("send", "held"), [(note, "one"), (lines, "one"), (note, "two")])
@simulated
async def test_a_reminder_waits_for_the_commit_that_sets_it(sim, send, held):
    node, service = await start(sim, agent := Retrying(slow=then("two"), two=then("three")))
    last = "slow" if held == "one" else "two"
    commit = HeldCall(service._store, "write", lambda changes: changes_a_key(changes) and last in agent.runs)
    sending = asyncio.create_task(send(node, "k", "slow"))
    await sim.sleep(0.5)
    await note(node, "k", "later")
    await sim.sleep(2)
    assert agent.runs[-1] == last
    commit.release()
    await sending
    assert await lines(node, "k") == ["slow", "two", "three", "later"]


@simulated
async def test_a_chain_of_reminders_that_is_faster_than_its_commits_lets_requests_through(sim, monkeypatch):
    node, _ = await start(sim, Retrying(tick=then("tick", 0.01)))
    delay_commits(monkeypatch, 0.1)
    await note(node, "k", "tick")
    await sim.sleep(3)
    assert await lines(node, "k", timeout_s=2)


@pytest.mark.parametrize("skew_s", [0, -3600, 3600])
@simulated
async def test_from_now_counts_from_the_call_by_the_clock_of_the_broker(sim, skew_s):
    web = await sim.node("web")
    await note(web, "k", "ask")
    move_clock(90)
    await start(sim, agent := Scripted({"ask": OSError}, ask=then("timeout", 5, from_now=True)))
    sim.skew_clock("a", skew_s)
    agent.failing.clear()
    await sim.sleep(4)
    assert await lines(web, "k") == ["ask"]
    await sim.sleep(3)
    assert await lines(web, "k") == ["ask", "timeout"]


@pytest.mark.parametrize("change", ["none", "cancel", "replace", "delete"])
@simulated
async def test_a_dead_reminder_is_retried_only_if_its_key_still_wants_it(sim, change):
    node, _ = await start(sim, agent := Scripted({"ring x": ValueError}))
    await note(node, "k", "x", remind_s=0.1)
    await sim.sleep(1)
    await retry_letters(node)  # It fails again.
    await sim.sleep(1)
    assert agent.runs.count("ring x") == 2
    if change == "cancel":
        await node.publish(Cancel(key="k"), durable=True)
    elif change == "replace":
        await note(node, "k", "y", remind_s=60)
    elif change == "delete":
        await node.request(DeleteEntityKey(key="k"), EntityKeyDeleted, to="journal")
    await sim.stop("a")
    node, service = await start(sim, name="b")
    await retry_letters(node)
    assert (await lines(node, "k")).count("ring x") == (change == "none")
    assert not any(each.dead for each in (await service._store.entries.read("k")).reminders)


@simulated
async def test_a_dead_reminder_of_an_earlier_version_is_retried(sim, monkeypatch):
    monkeypatch.setattr(_dead_letters, "KEPT_HEADER", "Other")
    monkeypatch.setattr(_dead_letters, "with_dead_reminder", lambda entry, _: entry)
    node, _ = await start(sim, agent := Scripted({"ring x": ValueError}))
    await note(node, "k", "x", remind_s=0.1)
    await sim.sleep(1)
    agent.failing.clear()
    await retry_letters(node)
    assert await lines(node, "k") == ["x", "ring x"]


@simulated
async def test_dead_reminders_have_a_limit_of_their_own(sim, monkeypatch):
    monkeypatch.setattr(_changes, "MAX_REMINDERS", 1)
    monkeypatch.setattr(_dead_reminders, "MAX_REMINDERS", 2)
    agent = Scripted(dict.fromkeys("ABC", ValueError), a=then("A"), b=then("B"), c=then("C"))
    node, _ = await start(sim, agent)
    for text in "abc":
        await note(node, "k", text)
        await sim.sleep(0.5)
    agent.failing.clear()
    await retry_letters(node)
    assert await lines(node, "k") == list("abcBC")


@pytest.mark.parametrize("key", ["k", NEIGHBOR])
@pytest.mark.parametrize("copy", ["running", "restarted", "started later"])
@simulated
async def test_a_reminder_is_on_time_after_the_clock_was_ahead(sim, copy, key):
    web = await sim.node("web")
    if copy != "started later":
        await start(sim)
    move_clock(3600)
    await note(web, key, "ahead")
    await sim.sleep(1.5)
    if copy == "restarted":
        await sim.stop("a")
    move_clock(-3600)
    await note(web, "k", "x", remind_s=5)
    if copy != "running":
        await start(sim, name="b")
    await sim.sleep(3)
    assert (await lines(web, "k"))[-1] == "x"
    await sim.sleep(3)
    assert (await lines(web, "k"))[-1] == "ring x"


@pytest.mark.parametrize("send", [note, lines])
@pytest.mark.parametrize("moved", [False, True])
@simulated
async def test_the_time_of_a_key_does_not_follow_a_small_step_back(sim, send, moved):
    node, _ = await start(sim, first := Scripted(x=lambda ctx: ctx.delete()))
    second = first
    await lines(node, "k", "x")
    move_clock(-1.5)
    if moved:
        await sim.stop("a")
        node, _ = await start(sim, second := Scripted(), "b")
    await send(node, "k", "y")
    assert await lines(node, "k") == ["x", "y"]
    assert second.times[-1] == first.times[0]


@simulated
async def test_a_blocked_key_keeps_its_own_time_through_a_handover(sim):
    node, _ = await start(sim, first := Scripted({"x": OSError}))
    await note(node, "k", "x")
    await sim.sleep(3)
    await lines(node, NEIGHBOR, "later")
    await sim.stop("a")
    node, _ = await start(sim, second := Scripted(), "b")
    await lines(node, "k")
    assert second.times == first.times[:1]
