"""Commits that fail, or that another copy overtakes, publish nothing twice and confirm nothing in vain."""

import asyncio
from contextlib import suppress

import pytest

from agentbus.entities._machine import Partition
from agentbus.entities._model import OutgoingEvent
from agentbus.entities._store import PartitionLost
from agentbus.entities._takeover import lost_partitions
from agentbus.errors import Conflict, DeadlineExceeded, StorageFailed, StorageFull
from agentbus.messaging._encoding._frames import encode_frame
from agentbus.transports._stream_specs import MAX_BATCH
from tests.entities.journal import Journal, Noted, lines, note, published, simulated
from tests.rare_moments import HeldCall

from .copies import NEIGHBOR, NUMBER, Once, Watched, change_record, changes_a_key, frame_of, read_record, reasons, start


async def drop_markers(node, service):
    await node.transport.purge(node.streams.log, f"{service._store._marker_prefix}.>")


def has_events(events, markers):
    return bool(events)


@pytest.mark.slow
@simulated
async def test_a_copy_that_found_no_marker_cannot_publish_once_the_marker_is_gone_again(sim):
    _, service = await start(sim)
    client = await sim.node("client")
    await drop_markers(client, service)
    fencing = HeldCall(service._store, "markers")
    await note(client, "k", "x")
    await fencing.reached()
    sending = HeldCall(service._store, "send", has_events)
    fencing.release()
    await sending.reached()
    sim.freeze("a")
    await start(sim, name="b")
    await sim.sleep(7)
    assert await published(client) == {"k": ["x"]}
    await drop_markers(client, service)
    sim.thaw("a")
    sending.release()
    await sim.sleep(1)
    assert await published(client) == {"k": ["x"]}


@pytest.mark.parametrize("dropped", [False, True])
@pytest.mark.parametrize("error", [Conflict, StorageFailed])
@simulated
async def test_an_outbox_whose_write_has_failed_is_published_once(sim, error, dropped):
    node, service = await start(sim)
    sending = HeldCall(service._store, "send", has_events)
    await note(node, "k", "x")
    await sending.reached()
    if dropped:
        await drop_markers(node, service)
    sending.release(error("the write failed"))
    await sim.sleep(0.2)
    assert await published(node) == {"k": ["x"]}


@simulated
async def test_a_partition_cannot_be_taken_with_an_outdated_record(sim):
    _, service = await start(sim)
    with pytest.raises(PartitionLost):
        await service._committer.take([Partition(NUMBER)])


@pytest.mark.slow
@simulated
async def test_inherited_outboxes_that_exceed_one_batch_are_all_published(sim):
    node, service = await start(sim)
    event = OutgoingEvent(node.subjects.durable("journal.Noted"), encode_frame(frame_of(Noted(key="k"), "journal")))
    partitions = [service.held[0], service.held[1]]
    for partition in partitions:
        partition.outbox = [event] * (MAX_BATCH // 2)
        partition.commit += 1
    await asyncio.wait_for(service._committer.take(partitions), 0.2)
    assert await node.transport.subjects(node.streams.log, event.subject) == {event.subject: MAX_BATCH}


@simulated
async def test_a_commit_that_a_full_bucket_refuses_pauses_the_copy_and_uses_up_no_attempt(sim):
    node, service = await start(sim, agent := Once())
    HeldCall(service._store, "write", changes_a_key).release(StorageFull("the bucket is full"))
    await note(node, "k", "x")
    await sim.sleep(1)
    assert agent.runs == ["x"]
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_failed_commit_sends_neither_replies_nor_live_events(sim):
    class Announcing(Journal):
        async def write(self, text, ctx):
            await super().write(text, ctx)
            await ctx.publish(Noted(text=text))

    (node, service), live = await start(sim, Announcing()), []
    node.transport.subscribe(node.subjects.event("journal.Noted"), lambda *message: live.append(message))
    commit = HeldCall(service._store, "write", changes_a_key)
    in_commit = asyncio.create_task(lines(node, "k", "x"))
    await commit.reached()
    behind_commit = asyncio.create_task(lines(node, "k", "y"))
    await sim.sleep(0.1)
    await change_record(service)
    commit.release()
    for request in (in_commit, behind_commit):
        with pytest.raises(DeadlineExceeded, match="may or may not"):
            await request
    assert await lines(node, "k", "z") == ["z"]
    await sim.sleep(0.1)
    assert len(live) == 1


@simulated
async def test_a_stop_during_a_commit_reports_an_unknown_outcome(sim):
    (_, service), client = await start(sim), await sim.node("client")
    commit = HeldCall(service._store, "write", changes_a_key, after=True)
    request = asyncio.create_task(lines(client, "k", "x"))
    await commit.reached()
    await service.stop()
    with pytest.raises(DeadlineExceeded, match="may or may not"):
        await request


@simulated
async def test_a_copy_that_has_lost_its_partition_stores_no_dead_letter(sim):
    class Failing(Once):
        async def write(self, text, ctx):
            await change_record(service, position=ctx.delivery.sequence)
            HeldCall(service._committer, "take")
            raise ValueError(text)

    node, service = await start(sim, Failing())
    await note(node, "k", "x")
    await sim.sleep(0.5)
    assert NUMBER not in service.held
    assert await reasons(node) == []


@pytest.mark.parametrize("send", [note, lines])
@simulated
async def test_a_handler_that_swallows_its_cancellation_leaves_nothing_behind(sim, send):
    class Stubborn(Once):
        async def write(self, text, ctx):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(60)
            raise ValueError(text)

    node, service = await start(sim, Stubborn())
    sending = asyncio.create_task(send(node, "k", "x"))
    await sim.sleep(0.2)
    await change_record(service)
    with pytest.raises(DeadlineExceeded):
        await lines(node, NEIGHBOR)
    await sim.sleep(0.5)
    assert not service.scheduler.tasks.running
    assert not service.router.workers["journal.Read"].open
    sending.cancel()


@pytest.mark.parametrize(("crashes", "stored_attempts"), [(0, 0), (2, 1)])
@simulated
async def test_a_key_is_recorded_before_its_handler_starts_after_a_crash(sim, crashes, stored_attempts):
    node, service = await start(sim, agent := Watched())
    service.held[NUMBER].recovering = True
    service.held[NUMBER].lane("k").history.crashes = crashes
    commit = HeldCall(service._store, "write", after=True)
    await note(node, "k", "x")
    await sim.sleep(0.1)
    assert agent.runs == []
    assert [(each.key, each.attempts) for each in (await read_record(service)).open] == [("k", stored_attempts)]
    commit.release()
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_retry_is_stored_before_it_starts_and_is_not_charged_after_a_handover(sim):
    node, service = await start(sim, agent := Watched({"slow": ValueError}))
    await note(node, "k", "slow")
    await sim.until(lambda: agent.runs)
    agent.failing.clear()
    await sim.until(lambda: len(agent.runs) == 2)
    assert [(each.attempts, each.charged) for each in (await read_record(service)).open] == [(2, 2)]
    service._drop_all()
    await sim.until(lambda: len(agent.runs) == 3)
    assert [(each.attempts, each.charged) for each in (await read_record(service)).open] == [(3, 2)]


@simulated
async def test_a_partition_is_lost_only_to_a_later_record_of_another_copy(sim):
    node, service = await start(sim)
    store, held, epoch = service._store, [service.held[NUMBER]], node.bus.epoch
    assert await lost_partitions(store, held, epoch + 1) == []
    await change_record(service)
    assert await lost_partitions(store, held, epoch) == []
    await change_record(service, epoch=epoch + 1)
    assert await lost_partitions(store, held, epoch) == held


@simulated
async def test_the_late_failure_of_a_commit_does_not_drop_a_partition_that_was_taken_again(sim):
    node, service = await start(sim)
    commit = HeldCall(service._store, "write", changes_a_key)
    await note(node, "k", "x")
    await commit.reached()
    service._drop_all()
    await sim.sleep(0.5)
    taken_again = service.held[NUMBER]
    commit.release()
    assert await lines(node, "k") == ["x"]
    assert service.held[NUMBER] is taken_again
