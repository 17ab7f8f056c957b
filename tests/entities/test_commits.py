"""Handlers share commits, without delaying a reply or an event, and without running far ahead of slow storage."""

import asyncio

import pytest

from agentbus import Message, on
from agentbus.entities._commits import UPLOAD_WINDOWS
from agentbus.entities._intake import CHUNK
from agentbus.entities._scheduler import MAX_LOADING, MAX_UNCOMMITTED
from agentbus.entities._store import EntityStore
from tests.entities import journal
from tests.entities.journal import lines, note, published, simulated, status
from tests.entities.test_signed import member


class Silent(Message, package="journal"):
    key: str


class Journal(journal.Journal):
    handled = 0

    @on(Silent, key="key")
    async def silent(self, _, ctx):
        ctx.state.lines.append("silent")
        self.handled += 1


def delay_commits(monkeypatch, delay_s):
    write = EntityStore.write

    async def delayed(store, changes):
        await asyncio.sleep(delay_s)
        return await write(store, changes)

    monkeypatch.setattr(EntityStore, "write", delayed)


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True])
@simulated
async def test_changes_for_which_nothing_waits_share_few_commits(sim, monkeypatch, signed):
    def start(name, agent):
        return member(sim, name, agent) if signed else sim.node(name, agents=[agent])

    node = await start("a", Journal())
    delay_commits(monkeypatch, 0.02)
    for _ in range(100):
        await node.publish(Silent(key="k"), durable=True)
        await sim.sleep(0.01)
    await sim.sleep(0.2)
    assert 5 <= status(node).commits <= 15
    sim.crash("a")
    successor = Journal()
    assert await lines(await start("b", successor), "k") == ["silent"] * 100
    assert successor.handled == 0


@simulated
async def test_commits_on_a_slow_line_fit_into_a_few_upload_windows(sim, monkeypatch):
    node = await sim.node("a")
    window = 16_000
    text = "x" * 10_000
    sizes = []
    write = EntityStore.write

    async def measured(store, changes):
        sizes.append(sum(len(change.value) for change in changes))
        await asyncio.sleep(0.1)
        return await write(store, changes)

    monkeypatch.setattr(EntityStore, "write", measured)
    monkeypatch.setattr(type(node.transport), "upload_window_bytes", window, raising=False)
    for number in range(40):
        await note(node, f"k{number}", text)
    await node.add(Journal())
    await sim.sleep(5)
    assert await published(node) == {f"k{number}": [text] for number in range(40)}
    assert max(sizes) < 1.5 * UPLOAD_WINDOWS * window


@pytest.mark.parametrize("send", [note, lines])
@simulated
async def test_an_outgoing_event_or_a_reply_is_committed_at_once(sim, monkeypatch, send):
    node = await sim.node("a", agents=[Journal()])
    delay_commits(monkeypatch, 0.02)
    await lines(node, "k")
    await node.publish(Silent(key="k"), durable=True)
    await sim.sleep(0.01)
    sent = asyncio.create_task(send(node, "k", "x" if send is note else ""))
    await sim.sleep(0.04)
    assert sent.done()
    assert await published(node) == ({"k": ["x"]} if send is note else {})


@pytest.mark.slow
@simulated
async def test_reading_pauses_while_the_commits_are_behind(sim, monkeypatch):
    agent, limit = Journal(), 2 * (MAX_UNCOMMITTED + MAX_LOADING + CHUNK)
    node = await sim.node("a", agents=[agent])
    delay_commits(monkeypatch, 3)
    await asyncio.gather(*(node.publish(Silent(key=str(key)), durable=True) for key in range(limit + 1)))
    await sim.sleep(1)
    assert MAX_UNCOMMITTED <= agent.handled <= limit
    await sim.until(lambda: agent.handled == limit + 1, every_s=1)
