"""The receipt of an event lasts until the entity has handled the events that were stored within its retention."""

import asyncio

import pytest

from agentbus import every, on, rpc
from agentbus.entities import Entity
from agentbus.entities._receipt_store import ReceiptStore
from agentbus.middleware import dedupe
from agentbus.storage import CheckpointedAgent
from agentbus.storage._key_value_bucket import attach_bucket

from .journal import Journal, Lines, Note, Noted, Read, lines, published, simulated

pytestmark = pytest.mark.slow
KEEP_S = 32


class Keyed(Journal):
    keep_receipts_s = KEEP_S


class Single(Entity):
    singleton = True
    keep_receipts_s = KEEP_S
    state = Lines

    @on(Note, durable="notes")
    async def note(self, note, ctx):
        ctx.state.lines.append(note.text)

    @every(1)
    async def tick(self, ctx):
        pass

    @rpc(Read, Lines)
    async def read(self, _, ctx):
        return ctx.state


class Checkpointed(CheckpointedAgent):
    keep_receipts_s = KEEP_S

    def __init__(self):
        self.lines = []

    def snapshot(self):
        return Lines(lines=self.lines).SerializeToString()

    def restore(self, data):
        self.lines = list(Lines.FromString(data).lines)

    @on(Note, durable="notes")
    async def note(self, note, ctx):
        self.lines.append(note.text)

    @rpc(Read, Lines)
    async def read(self, _, ctx):
        return Lines(lines=self.lines)


class Deduplicating(Keyed):
    @on(Note, key="key", middleware=(dedupe(),))
    async def note(self, note, ctx):
        ctx.state.lines.append(note.text)


class Publishing(Keyed):
    @on(Note, key="key")
    async def note(self, note, ctx):
        await ctx.publish(Noted(key=ctx.key, text="welcome"), durable=True, id="welcome")


async def send(sim, web, text, id="1", key="k"):  # noqa: A002
    sim.forget_message_ids()
    await web.publish(Note(key=key, text=text), durable=True, id=id)


async def handle_first(sim, entity):
    await sim.node("a", agents={"journal": entity})
    web = await sim.node("web")
    await sim.sleep(3)
    await send(sim, web, "x")
    await lines(web, "k")
    return web


async def restart_late(sim):
    await sim.sleep(2 * KEEP_S)
    await sim.restart("a")
    await sim.sleep(15)


async def stored_pages(web, bucket="entity-journal"):
    keys = await (await attach_bucket(web.transport, web.subjects.realm, bucket)).keys(">")
    return [key for key in keys if ".page." in key or ".index." in key]


@pytest.mark.parametrize(("kind", "text"), [(Keyed, "x"), (Single, "x"), (Checkpointed, "x"), (Deduplicating, "y")])
@simulated
async def test_second_copy_that_waits_through_a_downtime_is_skipped(sim, kind, text):
    web = await handle_first(sim, kind())
    sim.crash("a")
    await send(sim, web, text)
    await send(sim, web, "last", id="2")
    await restart_late(sim)
    assert await lines(web, "k") == ["x", "last"]


@simulated
async def test_event_that_waits_through_a_downtime_does_not_publish_an_id_again(sim):
    web = await handle_first(sim, Publishing())
    await sim.stop("a")
    await send(sim, web, "y", id=None)
    await restart_late(sim)
    assert await published(web) == {"k": ["welcome"]}


@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_second_copy_that_waits_behind_a_failing_event_is_skipped(sim, crashes):
    failing = {"stuck": ConnectionError}
    web = await handle_first(sim, Keyed(failing))
    await send(sim, web, "stuck", id="2")
    await send(sim, web, "x")
    await sim.sleep(2 * KEEP_S)
    if crashes:
        sim.crash("a")
        await sim.restart("a")
        await sim.sleep(15)
    failing.clear()
    assert await lines(web, "k", timeout_s=120) == ["x", "stuck"]


@pytest.mark.parametrize(("kind", "bucket"), [(Keyed, "entity-journal"), (Single, "checkpoints")])
@simulated
async def test_idle_entity_removes_the_receipts_that_expired_in_a_downtime(sim, kind, bucket):
    web = await handle_first(sim, kind())
    for number in range(3):
        await sim.sleep(KEEP_S / 16)
        await send(sim, web, "more", id=f"more {number}")
    await lines(web, "k")
    await sim.stop("a")
    assert len(await stored_pages(web, bucket)) == 7
    await restart_late(sim)
    assert not await stored_pages(web, bucket)
    await send(sim, web, "x")
    assert (await lines(web, "k")).count("x") == 2


@simulated
async def test_short_lived_copies_remove_expired_receipts(sim, monkeypatch):
    monkeypatch.setattr(ReceiptStore, "keep_expiring", lambda *_: asyncio.Event().wait())  # No copy lives that long.
    web = await handle_first(sim, Keyed())
    first = await stored_pages(web)
    for number in "23":
        await sim.stop("a")
        await restart_late(sim)
        await send(sim, web, "more", id=number)
        await lines(web, "k")
    assert first[0] not in await stored_pages(web)


@simulated
async def test_waiting_event_does_not_keep_the_receipts_of_requests(sim):
    web = await handle_first(sim, Keyed({"stuck": ConnectionError}))
    await lines(web, "k", "asked", id="1")
    await send(sim, web, "stuck", id="2")
    await sim.sleep(2 * KEEP_S)
    assert [".events." in key for key in await stored_pages(web)] == [True]
