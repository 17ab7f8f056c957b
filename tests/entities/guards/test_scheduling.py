"""Interrupted, repeated and outdated work neither runs twice nor uses up the attempts of other work."""

import asyncio
from math import inf

import pytest

from agentbus.entities._codec import DUE
from agentbus.entities._intake import LogEnd
from agentbus.entities._loading import load_index
from agentbus.entities._model import due_key
from agentbus.messaging._durable._retry_policy import Attempts, RetryPolicy
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.storage import Delete, Put
from agentbus.transports._stream_specs import MAX_BATCH
from tests.entities.journal import Journal, Lines, Read, lines, note, simulated
from tests.entities.test_signed import member
from tests.rare_moments import HeldCall

from .copies import NEIGHBOR, NUMBER, Once, Watched, changes_a_key, frame_of, start
from .test_handover import announce_other_holder, fill_bucket
from .test_machine import lane_with


def test_the_attempts_of_a_key_count_only_for_their_event():
    lane, policy = lane_with(1), RetryPolicy(3, exact=False)
    lane.history.attempts, lane.history.sequence = Attempts(2, 2), 1
    assert lane.history.before(2, policy) == Attempts()
    assert lane.history.before(1, policy) == Attempts(2, 2)
    lane.history.running = True
    assert lane.history.before(1, RetryPolicy(3, exact=True)) == Attempts(2, 2)


@simulated
async def test_an_attempt_that_healing_excuses_is_repeated_even_if_a_library_replaces_the_cancellation(sim):
    class Wrapping(Once):
        async def write(self, text, ctx):
            try:
                await super().write(text, ctx)
            except asyncio.CancelledError:
                raise ValueError("aborted") from None

    node, service = await start(sim, Wrapping())
    await note(node, "k", "slow")
    await sim.sleep(0.1)
    (task,) = service.scheduler.tasks.running.values()
    service.scheduler.tasks.expect_healing(task, charged=False)
    task.cancel()
    assert await lines(node, "k") == ["slow"]


@simulated
async def test_a_released_partition_commits_all_outcomes_although_they_need_several_commits(sim):
    node, service = await start(sim)
    partition = service.held[NUMBER]
    commit = HeldCall(service._store, "write", changes_a_key)
    await note(node, "k", "x")
    await commit.reached()
    lane = partition.lanes["k"]
    for text in [*map(str, range(MAX_BATCH)), "last"]:
        lane.add_outcome(entry=lane.entry.with_state(Lines(lines=[text]).SerializeToString(), 0))
    service._hand_over(partition)
    commit.release()
    assert await lines(node, "k", timeout_s=3) == ["last"]


@simulated
async def test_a_refill_leaves_the_lanes_that_wait_for_another_part_of_the_log(sim):
    _, service = await start(sim)
    behind, ahead = service.held[NUMBER].lane("k"), service.held[NUMBER].lane(NEIGHBOR)
    behind.last = ahead.last = 9
    behind.spill(1)
    ahead.spill(8)
    service._intake.end = LogEnd(newest=0, last=5)
    await service._refiller._refill(after=3)
    assert (behind.resume, ahead.resume) == (1, 8)


@simulated
async def test_loading_the_index_skips_damaged_entries_and_those_of_other_partitions(sim):
    _, service = await start(sim)
    due_s = service._intake.time_s + 60
    await service._store.write([Put(due_key("k"), DUE.pack(due_s)), Put(due_key(NEIGHBOR), b"damaged")])
    others = {str(number): each for number, each in service.held.items() if number != NUMBER}
    await load_index(service._store, others, service._intake.advance)
    assert service.held[NUMBER].due.next_s == inf
    await load_index(service._store, {str(NUMBER): service.held[NUMBER]}, service._intake.advance)
    assert service.held[NUMBER].due.next_s == due_s


@simulated
async def test_a_forwarded_request_for_all_copies_is_neither_dropped_nor_passed_on_at_once(sim):
    node, service = await start(sim)
    announce_other_holder(node, service)
    service._drop_all()
    worker = service.router.workers["journal.Read"]
    worker.take_in(Inbound(frame_of(Read(key="k"), "client"), "a.all.Read", "", node.bus.loop.time()), forwarded=True)
    assert len(worker.open) == 1


@simulated
async def test_a_request_keeps_its_place_when_another_partition_leaves_and_is_answered_once(sim):
    (node, service), answers = await start(sim), []
    node.transport.subscribe("answers", lambda *message: answers.append(message))
    worker = service.router.workers["journal.Read"]
    worker.take_in(Inbound(frame_of(Read(key="k"), "client"), "a.to.journal", "answers", node.bus.loop.time()))
    (request,) = worker.open
    service.router.take_back(service.held[NUMBER ^ 1])
    assert request in service._intake.requests_for(service.held[NUMBER])
    await sim.sleep(0.1)
    worker.close(request, Lines())
    await sim.sleep(0.1)
    assert len(answers) == 1


@pytest.mark.parametrize("blocked_s", [0, 2])
@simulated
async def test_a_request_whose_deadline_has_passed_does_not_run_although_its_caller_sent_no_cancellation(
    sim, blocked_s
):
    node, service = await start(sim, agent := Watched())
    await note(node, "k", "x", sleep_s=blocked_s)
    worker, frame = service.router.workers["journal.Read"], frame_of(Read(key="k", text="late"), "client")
    frame.deadlines_ms = [100]
    worker.take_in(Inbound(frame, "a.to.journal", "answers", node.bus.loop.time() - 1))
    await sim.sleep(0.5)
    assert (agent.runs, worker.open, worker.counters.expired) == (["x"], {}, 1)
    assert not [entry for entry in sim.logs if entry["level"] == "error"]


@simulated
async def test_a_request_that_has_started_does_not_expire_during_its_commit(sim):
    node, service = await start(sim)
    worker, frame = service.router.workers["journal.Read"], frame_of(Read(key="k", text="x"), "client")
    frame.deadlines_ms = [100]
    commit = HeldCall(service._store, "write", changes_a_key)
    worker.take_in(Inbound(frame, "a.to.journal", "answers", node.bus.loop.time()))
    await sim.sleep(0.5)
    assert (len(worker.open), worker.counters.expired) == (1, 0)
    commit.release()


@simulated
async def test_a_result_is_not_applied_if_its_partition_is_lost_while_it_gets_room(sim):
    node, service = await start(sim)
    fill_bucket(service)
    await note(node, "k", "x")
    await sim.sleep(0.1)
    partition, reserve = service.held[NUMBER], service._store.bucket.reserve
    del reserve.try_take
    granting = HeldCall(reserve, "try_take")
    await granting.reached()
    service._drop_all()
    granting.release()
    assert await lines(node, "k") == ["x"]
    assert not partition.outcomes


@simulated
async def test_a_partition_waits_for_a_commit_with_room_for_its_replay_windows(sim, monkeypatch):
    _, service = await start(sim)
    with monkeypatch.context() as patch:
        patch.setattr(service._pages, "changed", lambda partition: MAX_BATCH * 2 // 3)
        service.held[0].dirty = service.held[1].dirty = True
        partitions, _, _ = service._committer._collect()
    assert len(partitions) == 1


@simulated
async def test_a_deleted_heartbeat_is_not_a_copy(sim):
    _, service = await start(sim)
    await service._store.write([Delete("copy.7")])
    await sim.sleep(0.1)
    assert service._view.others == {}


@simulated
async def test_a_released_partition_does_not_claim_an_event_that_was_trusted_late(sim):
    node = await member(sim, "a", Journal())
    service = node.cells["journal"].service
    await sim.sleep(0.1)
    partition = service.held[NUMBER]
    loading = HeldCall(service._pages, "load", lambda wanted: isinstance(wanted, list))
    await note(await member(sim, "early", ahead_s=20), "k", "x")
    await loading.reached()
    service._hand_over(partition)
    loading.release()
    assert await lines(node, "k") == ["x"]
    assert not [entry for entry in sim.logs if entry["level"] == "error"]
