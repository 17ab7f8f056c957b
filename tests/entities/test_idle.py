"""Idle copies share their node's heartbeat and poll, and failures are still noticed."""

import asyncio

import pytest

from agentbus.entities import _log_poll
from agentbus.entities._codec import EntityCopy, EntityNodeHeartbeat, EntityPartition
from agentbus.entities._model import partition_of, record_key
from agentbus.entities._placement import CopyView, RunningCopy
from agentbus.errors import StorageFailed
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from tests.entities.journal import Journal, Ring, lines, note, simulated

NAMES = ("diary", "journal")


async def idle_nodes(sim, names=NAMES):
    nodes = [await sim.node(node, agents={name: Journal() for name in names}) for node in "ab"]
    await sim.sleep(12.05)  # The last heartbeat has just left.
    return nodes


def service_of(node, name="journal"):
    return node.cells[name].service


def held(node, name="journal"):
    return len(service_of(node, name).held)


async def count(sim, seconds, kind, **selection):
    before = len(sim.log.find(kind, **selection))
    await sim.sleep(seconds)
    return len(sim.log.find(kind, **selection)) - before


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True])
def test_idle_classes_store_nothing_and_share_one_heartbeat(signed):
    async def scenario(sim):
        await idle_nodes(sim)
        assert await count(sim, 10, "store") == 0
        assert await count(sim, 5, "send", source="a", subject=".entity.") == 5

    Simulation(signed=signed).run(scenario)


@pytest.mark.slow
@simulated
async def test_node_heartbeat_reaches_peers_that_host_different_classes(sim):
    for node, names in (("a", NAMES), ("b", NAMES[:1]), ("c", NAMES[1:])):
        await sim.node(node, agents={name: Journal() for name in names})
    await sim.sleep(12)
    assert await count(sim, 10, "store") == 0


@simulated
async def test_idle_classes_share_one_poll_of_the_log(sim, monkeypatch):
    await sim.node("a", agents={name: Journal() for name in NAMES})
    await sim.sleep(2.5)
    reads = []
    read = _log_poll.read_current
    monkeypatch.setattr(_log_poll, "read_current", lambda *arguments: reads.append(arguments) or read(*arguments))
    await sim.sleep(5)
    assert len(reads) == 5


@simulated
async def test_shared_poll_gives_each_reader_its_events_and_survives_a_cancelled_reader(sim):
    node = await sim.node("a")
    await note(node, "k", "one")
    await node.publish(Ring(), durable=True)
    notes, rings = (node.subjects.durable(f"journal.{kind}") for kind in ("Note", "Ring"))
    poll = node.bus.shared(_log_poll.LogPoll)
    first, *others = (
        asyncio.create_task(poll.read(node.streams.log, each)) for each in ([notes], [rings, notes], [rings])
    )
    await asyncio.sleep(0)
    first.cancel()
    assert [[each.sequence for each in (await read).messages] for read in others] == [[2, 1], [2]]


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "within_s"), [("crash", 2), ("freeze", 5)])
@simulated
async def test_idle_copies_take_over_from_a_failed_node(sim, fault, within_s):
    a, _ = await idle_nodes(sim)
    getattr(sim, fault)("b")
    await sim.until(lambda: [held(a, name) for name in NAMES] == [16, 16], timeout_s=within_s)


@pytest.mark.slow
@simulated
async def test_short_pause_of_a_node_causes_no_stored_heartbeats(sim):
    await idle_nodes(sim)
    sim.freeze("b")
    assert await count(sim, 1.8, "store") == 0
    sim.thaw("b")
    assert await count(sim, 5, "store") == 0


@pytest.mark.parametrize(("stored_s", "missed"), [(2.5, 3), (12.0, 1)])
def test_silence_before_the_first_stored_heartbeat_does_not_count_after_an_outage(stored_s, missed):
    view = CopyView("a", 1)
    view.heartbeat(RunningCopy("a", 1, True, frozenset(), 0.0))
    view.heartbeat(RunningCopy("b", 2, True, frozenset(), 0.0, accepts_node_heartbeats=True))
    assert view.skip_heartbeat(2.0)
    view.heartbeat(RunningCopy("a", 1, True, frozenset(), stored_s))
    assert view.others[2].missed == missed


def break_bucket(patch, node, *, hangs):
    async def write(*_, **__):
        if hangs:
            await asyncio.sleep(12)
        raise StorageFailed("the bucket has no leader")

    patch.setattr(service_of(node)._store.bucket, "write", write)
    for partition in service_of(node).held.values():
        partition.mark_dirty()


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
@simulated
async def test_class_that_cannot_commit_loses_only_its_own_partitions(sim, monkeypatch, hangs):
    a, b = await idle_nodes(sim)
    break_bucket(monkeypatch, b, hangs=hangs)
    await sim.until(lambda: held(a) == 16, timeout_s=6)
    assert held(a, "diary") == 8


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
@simulated
async def test_outage_of_one_bucket_moves_no_partition(sim, monkeypatch, hangs):
    nodes = await idle_nodes(sim)
    before = [dict(service_of(node, name).held) for node in nodes for name in NAMES]
    with monkeypatch.context() as patch:
        for node in nodes:
            break_bucket(patch, node, hangs=hangs)
        assert await count(sim, 10, "store") == 0
    await sim.sleep(10)
    assert [dict(service_of(node, name).held) for node in nodes for name in NAMES] == before


@pytest.mark.slow
@simulated
async def test_lost_node_heartbeats_move_no_partition(sim):
    a, _ = await idle_nodes(sim)
    before = dict(service_of(a).held)
    sim.link("a", "b", loss=1.0)
    assert await count(sim, 15, "store", subject="journal.copy.") > 20
    assert service_of(a).held == before


@pytest.mark.slow
@pytest.mark.parametrize("carrier", NAMES)
def test_node_heartbeat_of_another_member_keeps_no_copy_alive(carrier, monkeypatch):
    async def scenario(sim):
        a, b = await idle_nodes(sim)
        other = await sim.node("c", agents={carrier: Journal()})
        await sim.sleep(8)
        sim.freeze("b")
        subject = f"{a.subjects.realm}.entity.entity-{carrier}.nodes"
        for _ in range(12):
            with monkeypatch.context() as patch:
                patch.setattr(other.bus, "epoch", b.epoch)
                other.cells[carrier].port.put_alone(subject, EntityNodeHeartbeat(revisions={"journal": 1}), 0, "")
            await sim.sleep(0.5)
        assert b.epoch not in service_of(a)._view.others

    Simulation(signed=True).run(scenario)


@pytest.mark.parametrize(("epoch", "revision", "is_enough"), [(2, 7, True), (2, 8, False), (3, 7, False)])
def test_node_heartbeat_confirms_only_a_known_stored_heartbeat(epoch, revision, is_enough):
    view = CopyView("a", 1)
    view.heartbeat(RunningCopy("a", 1, True, frozenset(), 0.0))
    view.heartbeat(RunningCopy("b", 2, True, frozenset(), 0.0, revision=7))
    view.node_heartbeat(2, revision, 1.0)
    view.node_heartbeat(epoch, revision, 1.0)
    assert view.check_node_heartbeats(2.5) == is_enough


@simulated
async def test_heartbeats_are_stored_while_any_copy_asks_for_them(sim):
    a, _ = await idle_nodes(sim, ["journal"])
    bucket = await Bucket.open(a, "entity-journal")
    for _ in range(8):
        await bucket.put("copy.1", EntityCopy(node="doubting", epoch=1).SerializeToString())
        assert await count(sim, 1, "store", subject=f"copy.{a.epoch:x}") == 1
    await sim.sleep(8)
    assert await count(sim, 5, "store", subject="copy.") == 0


@pytest.mark.parametrize(("wait", "seconds"), [("sleep", 70), ("skip", 86400)])
@simulated
async def test_stored_heartbeat_of_an_idle_copy_never_expires(sim, wait, seconds):
    node = await sim.node("a", agents=[Journal()])
    await getattr(sim, wait)(seconds)
    assert await (await Bucket.open(node, "entity-journal")).get(f"copy.{node.epoch:x}")


@pytest.mark.parametrize(("own", "others", "is_stored"), [(False, 1, False), (True, 0, True), (False, 20, True)])
@simulated
async def test_idle_partition_stores_its_position_soon_only_if_that_matters(sim, own, others, is_stored):
    node = await sim.node("a", agents=[Journal()])
    bucket = await Bucket.open(node, "entity-journal")

    async def position():
        return EntityPartition.FromString((await bucket.get(record_key(partition_of("k") ^ 1))).value).position

    await sim.sleep(12)
    before = await position()
    if own:
        await note(node, "k", "one")
        assert await lines(node, "k") == ["one"]
    for _ in range(others):
        await node.publish(Ring(), durable=True)
    await sim.sleep(11)
    assert (await position() > before) == is_stored
    await sim.sleep(60)
    assert await position() > before


@pytest.mark.parametrize(("nodes", "ticks"), [("a", 4), ("ab", 16)])
@simulated
async def test_idle_copy_ticks_rarely_unless_it_must_watch_another_copy(sim, monkeypatch, nodes, ticks):
    first, *_ = [await sim.node(name, agents=[Journal()]) for name in nodes]
    await sim.sleep(2.1)
    checks = []
    monkeypatch.setattr(service_of(first).cycles, "check", lambda: checks.append(None))
    await sim.sleep(4)
    assert len(checks) == ticks
