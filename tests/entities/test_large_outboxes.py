"""A transaction may publish many or large events. Each is stored once and in order, wherever its holder stops."""

import pytest

from agentbus import Node
from agentbus.entities import _changes
from agentbus.errors import StorageFailed
from agentbus.testing import Cluster
from harness.waiting import poll_until
from tests.rare_moments import HeldCall, was_logged
from tests.security.realm.conftest import worlds  # noqa: F401

from .archive import (
    MIB,
    Announce,
    Archive,
    Item,
    Receiver,
    bucket_of,
    chunk_bytes,
    has_chunks,
    inspect,
    nth_call,
    slow_line,
    start,
    without_threads,
)
from .journal import simulated


async def numbers(node, key="k"):
    """Return the numbers of a key's items in the log."""
    found, sequence, subject = [], 0, node.subjects.durable("archive.Item")
    while stored := await node.transport.after(node.streams.log, subject, sequence):
        frame, _ = node.bus.reading.open(subject, stored.body, "", "", True)
        item, sequence = Item.FromString(frame.payloads[0]), stored.sequence
        if item.key == key:
            found.append(item.number)
    return found


def has_events(events, _):
    return bool(events)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("step", "batches", "ending"),
    [
        ("write", 1, "crash"),
        ("write", 2, "freeze"),
        ("send", 0, "crash"),
        ("send", 1, "freeze"),
        ("send", 3, "crash"),
        ("send", 6, "crash"),
    ],
)
@simulated
async def test_a_reminder_publishes_5000_events_exactly_once(sim, monkeypatch, step, batches, ending):
    (_, service), client = await start(sim), await sim.node("client")
    if step == "write":
        slow_line(monkeypatch, client)
    select = nth_call(max(1, batches), has_chunks if step == "write" else has_events)
    held = HeldCall(service._store, step, select, after=batches > 0)
    await client.publish(Announce(key="k", count=5000, size=50), durable=True)
    await held.reached()
    getattr(sim, ending)("a")
    await start(sim, "b")
    await sim.sleep(10)
    if ending == "freeze":
        sim.thaw("a")
        held.release()
        await sim.sleep(2)
    assert await numbers(client) == list(range(5000))
    assert await chunk_bytes(client) == 0


@pytest.mark.parametrize("was_stored", [False, True])
@simulated
async def test_a_failed_batch_is_continued_by_its_holder(sim, monkeypatch, was_stored):
    node, service = await start(sim)
    slow_line(monkeypatch, node)
    HeldCall(service._store, "send", nth_call(2, has_events), after=was_stored).release(StorageFailed("no answer"))
    for key in "kl":
        await node.publish(Announce(key=key, count=10, size=100_000), durable=True)
    await sim.sleep(2)
    assert await numbers(node) == await numbers(node, "l") == list(range(10))
    assert await chunk_bytes(node) == 0


@simulated
async def test_a_successor_that_crashes_too_repeats_nothing(sim, monkeypatch):
    (_, service), client = await start(sim), await sim.node("client")
    slow_line(monkeypatch, client)
    held = HeldCall(service._store, "send", has_events, after=True)
    await client.publish(Announce(key="k", count=12, size=100_000), durable=True)
    await held.reached()
    sim.freeze("a")
    _, service = await start(sim, "b")
    held = HeldCall(service._store, "send", has_events, after=True)
    await held.reached()
    assert await numbers(client) == list(range(6))
    sim.crash("b")
    await start(sim, "c")
    await sim.sleep(10)
    assert await numbers(client) == list(range(12))


@pytest.mark.parametrize("size", [MIB - 2000, MIB, pytest.param(3 * MIB, marks=pytest.mark.slow)])
@simulated
async def test_events_above_the_limit_of_the_broker_keep_their_place_after_a_crash(sim, monkeypatch, size):
    without_threads(monkeypatch)
    (_, service), client = await start(sim), await sim.node("client", agents=[receiver := Receiver()])
    held = HeldCall(service._store, "send", has_events)
    await client.publish(Announce(key="k", count=4, size=size, every=2), durable=True)
    await held.reached()
    sim.crash("a")
    await start(sim, "b")
    await sim.sleep(10)
    assert receiver.items == [(0, size), (1, 0), (2, size), (3, 0)]


@simulated
async def test_a_damaged_outbox_is_reported_and_blocks_no_key(sim):
    (_, service), client = await start(sim), await sim.node("client")
    held = HeldCall(service._store, "send", has_events)
    await client.publish(Announce(key="k", count=10, size=100_000), durable=True)
    await held.reached()
    sim.crash("a")
    bucket = await bucket_of(client)
    await bucket.delete((await bucket.keys("chunk.>"))[0])
    await start(sim, "b")
    await inspect(client)
    assert was_logged(sim, "are damaged in the bucket")
    assert (await numbers(client), await chunk_bytes(client)) == ([], 0)


@simulated
async def test_a_stalled_successor_does_not_mistake_a_sent_outbox_for_a_damaged_one(sim):
    (_, service), client = await start(sim), await sim.node("client")
    held = HeldCall(service._store, "send", has_events)
    await client.publish(Announce(key="k", count=10, size=100_000), durable=True)
    await held.reached()
    sim.freeze("a")
    _, service = await start(sim, "b")
    held = HeldCall(service._store, "read", lambda keys: keys[0].startswith("chunk."))
    await held.reached()
    sim.freeze("b")
    await start(sim, "c")
    await sim.sleep(10)
    sim.thaw("b")
    held.release()
    await sim.sleep(1)
    assert await numbers(client) == list(range(10))
    assert not was_logged(sim, "are damaged in the bucket")


@simulated
async def test_events_with_ids_fill_several_pages_of_receipts(sim):
    sim.broker.max_payload = 16_384
    client = await sim.node("client")
    for name in "ab":
        await start(sim, name)
        await client.publish(Announce(key="k", count=1200, with_ids=True), durable=True)
        await sim.sleep(2)
        await sim.stop(name)
        assert await numbers(client) == list(range(1200))


@simulated
async def test_events_whose_receipts_exceed_a_batch_fail_their_handler(sim, monkeypatch):
    monkeypatch.setattr(_changes, "MAX_RECEIPT_PAGES", 1)
    sim.broker.max_payload = 16_384
    node, _ = await start(sim)
    await node.publish(Announce(key="k", count=300, with_ids=True), durable=True)
    await sim.sleep(60)
    (letter,) = await node.dead_letters.ls()
    assert "300 outgoing events with an id" in letter.reason


@simulated
async def test_events_without_room_in_the_bucket_hold_up_only_their_key(sim):
    class Small(Archive):
        max_bytes = 2 * MIB

    node, service = await start(sim, agent=Small())
    await node.publish(Announce(key="k", count=30, size=100_000), durable=True)
    await node.publish(Announce(key="l", count=10, size=100_000), durable=True)
    await sim.sleep(3)
    assert (await numbers(node), await numbers(node, "l")) == ([], list(range(10)))
    assert not was_logged(sim, "a commit of an entity was refused")
    assert service.transactions.bucket_room.waiting_bytes > 3_000_000


@pytest.mark.slow
async def test_a_server_with_a_small_limit_stores_events_of_every_size_near_that_limit():
    sizes, receiver = range(15_000, 16_500, 25), Receiver()
    async with (
        Cluster(1, settings={"max_payload": 16_384}) as cluster,
        Node(cluster.url, agents=[Archive(), receiver]) as node,
    ):
        for size in sizes:
            await node.publish(Announce(key=str(size), count=1, size=size), durable=True)
        await poll_until(lambda: len(receiver.items) == len(sizes), timeout_s=30)
        assert sorted(receiver.items) == [(0, size) for size in sizes]


@pytest.mark.slow
async def test_three_servers_with_identities_carry_5000_events_and_large_ones(worlds):  # noqa: F811
    world, receiver = worlds(servers=3, entities=("archive",)), Receiver()
    async with (
        world.enroller(),
        world.node("a", {"archive": Archive(), "receiver": receiver}, names=("archive", "receiver")) as node,
    ):
        await node.publish(Announce(key="k", count=5000, size=2 * MIB, every=2000), durable=True)
        await poll_until(lambda: len(receiver.items) >= 5000)
        assert receiver.items == [(number, 0 if number % 2000 else 2 * MIB) for number in range(5000)]
