"""Lost messages, silent bidders, bugs, and jobs that kill their workers."""

import asyncio
from contextvars import copy_context
from functools import partial

import pytest

from agentbus import Agent, AllFailed, NoBids, Refused, on, rpc
from agentbus._support._failure_classification import FailureKind, classify

from .farm import Chore, on_a_farm


@pytest.mark.parametrize(("lost", "at_s"), [("call", 0), ("award", 0.4), ("result", 1.4)])
@on_a_farm
async def test_lost_message_is_sent_again_and_the_handler_runs_once(farm, lost, at_s):
    await farm.add("a")
    await farm.add("b", 2)
    job = farm.offer(7)
    if at_s:
        await asyncio.sleep(at_s)
    farm.sim.link(loss=1)
    await asyncio.sleep(0.2)
    farm.sim.link(loss=0)
    assert (await asyncio.wait_for(job, 4)).result.number == 7
    assert farm.runs == [("a", 7)]


@pytest.mark.parametrize("stop_s", [1.0, 1.7], ids=["stop before the result", "stop after the result"])
@pytest.mark.parametrize("fails", [False, True])
@on_a_farm
async def test_draining_worker_sends_a_lost_reply_again(farm, stop_s, fails):
    async def work(job, name):
        await asyncio.sleep(job.size)
        if fails and job.number == 7:
            raise Refused("the job is invalid")

    farm.work = work
    await farm.add("a", concurrency=2)
    long_job = farm.offer(0, size=4)
    job = farm.offer(7)
    asyncio.get_running_loop().call_later(1.4, partial(farm.sim.link, loss=1))
    asyncio.get_running_loop().call_later(1.6, partial(farm.sim.link, loss=0))
    await asyncio.sleep(stop_s)
    await asyncio.gather(farm.sim.stop("a"), farm.add("b"), long_job)
    if fails:
        with pytest.raises(AllFailed, match="the job is invalid") as failure:
            await job
        assert "has stopped" not in str(failure.value)
    else:
        assert (await job).result.number == 7
        assert farm.shares() == {"a": 2}


@pytest.mark.parametrize("returns", [False, True])
@on_a_farm
async def test_node_sends_the_lost_result_of_an_agent_that_has_ended(farm, returns):
    worker = await farm.add("a")
    await farm.add("b", 2)
    job = farm.offer(7)
    await asyncio.sleep(1.4)
    farm.sim.link(loss=1)
    await asyncio.sleep(0.2)
    farm.sim.link(loss=0)
    await worker.remove("a")
    if returns:
        await worker.add(farm.hands["a"](), name="a")
    assert (await job).result.number == 7
    assert farm.runs == [("a", 7)]


@on_a_farm
async def test_result_in_transit_is_not_sent_again(farm):
    worker, sent = await farm.add("a"), []
    worker.bus.hand_sealed_to(lambda _, frame: sent.append(frame.type))
    job = farm.offer()
    await asyncio.sleep(1)
    farm.sim.link("a", delay_s=(2, 2))
    await job
    await asyncio.sleep(10)
    assert sent.count("farm.Chore") == 1


@on_a_farm
async def test_job_waits_for_a_paused_bidder_although_another_refuses(farm):
    await farm.add("a")
    await farm.add("b", None)
    await farm.offer(0)
    farm.sim.pause("a")
    job = farm.offer(1)
    await asyncio.sleep(9)
    farm.sim.resume("a")
    await job
    assert farm.shares() == {"a": 2}


@pytest.mark.parametrize(
    ("errors", "kind"),
    [
        ((ValueError, KeyError), FailureKind.BUG),
        ((Refused, Refused), FailureKind.REFUSAL),
        ((Refused, ValueError), FailureKind.BUG),
        ((ConnectionError, ValueError), FailureKind.OUTAGE),
    ],
)
@on_a_farm
async def test_job_keeps_the_kind_of_its_failures(farm, errors, kind):
    async def fail(job, node):
        raise errors["ab".index(node)]("on purpose")

    farm.work = fail
    for name in "ab":
        await farm.add(name)
    with pytest.raises(AllFailed) as raised:
        await farm.offer()
    assert (classify(raised.value).kind, raised.value.retryable) == (kind, kind is FailureKind.OUTAGE)


def poison(farm, after_s=0.1, *, restarts=False):
    """Let job 0 kill each process that runs it, and return the list of the killed nodes."""
    killed, outside_nodes = [], copy_context()

    def kill(node):
        killed.append(node)
        farm.sim.crash(node)
        if restarts:
            farm.sim.supervise(node)

    async def work(job, node):
        if job.number == 0:
            asyncio.get_running_loop().call_later(after_s, kill, node, context=outside_nodes)
        await asyncio.sleep(3)

    farm.work = work
    return killed


@pytest.mark.parametrize(("after_s", "concurrency"), [(0, 1), (2, 1), (0.1, 3)])
@on_a_farm
async def test_job_kills_three_workers_and_its_batch_survives(farm, after_s, concurrency):
    killed = poison(farm, after_s)
    for number in range(7):
        await farm.add(f"w{number}", concurrency=concurrency)
    bad, *good = (farm.offer(number) for number in range(12))
    with pytest.raises(AllFailed, match="3 workers have died") as raised:
        await bad
    await asyncio.gather(*good)
    assert (len(killed), raised.value.retryable) == (3, False)


class Broker(Agent):
    @rpc(Chore, Chore)
    async def pass_on(self, job, ctx):
        return await ctx.delegate(job, Chore, deadline_s=60)


@pytest.mark.parametrize(("workers", "through_request"), [(5, False), (5, True), (1, False)])
@on_a_farm
async def test_stored_work_is_a_dead_letter_after_three_deaths(farm, workers, through_request):
    class Office(Agent):
        @on(Chore, durable="chores")
        async def dispatch(self, job, ctx):
            if through_request:
                await ctx.request(job, Chore, to="broker", timeout_s=60)
            else:
                await ctx.delegate(job, Chore, deadline_s=60)

    killed = poison(farm)
    for number in range(workers):
        await farm.add(f"w{number}")
    office = await farm.sim.node("office", agents=[Office(), Broker()])
    await office.publish(Chore(), durable=True)
    for number in range(8):
        await asyncio.sleep(8)
        if len(killed) == workers:
            workers += 1
            await farm.add(f"new{number}")
    assert (len(killed), len(await office.dead_letters.ls())) == (3, 1)


@on_a_farm
async def test_graceful_stops_are_not_deaths(farm):
    await farm.add("w0")
    job = farm.offer(size=60)
    for number in range(4):
        await asyncio.sleep(2)
        await farm.add(f"w{number + 1}")
        await farm.sim.stop(f"w{number}")
    assert (await job).winners[0].agent == "w4"


@on_a_farm
async def test_disconnections_of_the_buyer_are_not_deaths(farm):
    for number in range(5):
        await farm.add(f"w{number}")
    job = farm.offer(size=60)
    for _ in range(4):
        await asyncio.sleep(10)
        farm.sim.disconnect("buyer")
        await farm.sim.stop(farm.runs[-1][0])
        farm.sim.reconnect("buyer")
    assert len((await job).failures) == 4


@pytest.mark.parametrize("workers", [4, 5])
@on_a_farm
async def test_healthy_jobs_do_not_share_their_last_try_with_a_fatal_job(farm, workers):
    killed = poison(farm)
    for number in range(workers):
        await farm.add(f"w{number}", concurrency=16)
    bad, *good = (farm.offer(number) for number in range(12))
    with pytest.raises(AllFailed, match="3 workers have died"):
        await bad
    await asyncio.gather(*good)
    assert len(killed) == 3


@on_a_farm
async def test_refused_job_waits_briefly_for_unknown_bidders_after_a_pause(farm):
    await farm.add("a", lambda job: 1 if job.number == 0 else None)
    await farm.offer(0)
    await farm.add("b", lambda job: 1 if job.number == 1 else None)
    farm.sim.link("b", delay_s=(0.02, 0.02))
    assert (await farm.offer(1)).winners[0].agent == "b"
    for within_s in (0.25, 0.1):
        with pytest.raises(NoBids):
            await asyncio.wait_for(farm.offer(2), within_s)


def record_awards(farm):
    """Return a list that receives the number of awards in each frame of the buyer."""
    counts = []

    def record(_, frame):
        if frame.type.endswith(".Award"):
            counts.append(len(frame.payloads))

    farm.buyer.bus.hand_sealed_to(record)
    return counts


@on_a_farm
async def test_lost_awards_of_a_batch_are_sent_again_together(farm):
    await farm.add("a")
    batch = farm.batch(20, size=0)
    await asyncio.sleep(0.4)
    farm.sim.link(loss=1)
    await asyncio.sleep(0.2)
    farm.sim.link(loss=0)
    awards = record_awards(farm)
    await batch
    assert sum(awards) == 20
    assert len(awards) <= 2


@on_a_farm
async def test_award_is_not_sent_again_while_earlier_results_arrive(farm):
    await farm.add("a")
    awards = record_awards(farm)
    farm.sim.uplink("a", bytes_per_s=20_000)
    batch = farm.batch(20, size=0.01, photo=bytes(200))
    await asyncio.sleep(0.49)
    farm.sim.uplink("a", bytes_per_s=1500)
    await batch
    assert farm.sim.now() > 4
    assert sum(awards) == 20


@pytest.mark.parametrize("names", ["a", "ab"])
@on_a_farm
async def test_waiting_jobs_return_to_a_worker_that_was_disconnected(farm, names):
    for name in names:
        await farm.add(name)
    jobs = [farm.offer(number) for number in range(20)]
    for name in names:
        await asyncio.sleep(1.2)
        farm.sim.disconnect(name)
        await asyncio.sleep(6)
        farm.sim.reconnect(name)
    await asyncio.gather(*jobs)
    assert len(farm.runs) == len(set(farm.runs))
    assert farm.buyer.statistics().open_calls == 0


@on_a_farm
async def test_blocked_buyer_reads_its_messages_before_it_repeats_an_award(farm):
    await farm.add("a")
    awards = record_awards(farm)
    batch = farm.batch(5)
    await asyncio.sleep(0.6)
    farm.sim.link("a", delay_s=(1.5, 1.5))
    farm.sim.pause("buyer")
    await asyncio.sleep(1.6)
    farm.sim.resume("buyer")
    await batch
    assert sum(awards) == 5


@on_a_farm
async def test_healthy_jobs_are_spread_and_meet_their_deadline_after_two_crashes(farm):
    for name in "abc":
        await farm.add(name, 0, concurrency=16)
    batch = farm.batch(10, size=25, deadline_s=40)
    for name in "ab":
        await asyncio.sleep(5 if name == "b" else 2)
        farm.sim.crash(name)
    await batch
    assert sum(node == "b" for node, _ in farm.runs) == 5


@on_a_farm
async def test_waiting_jobs_survive_repeated_disconnections_of_their_only_worker(farm):
    await farm.add("a")
    running = farm.offer(10, size=30)
    await asyncio.sleep(1)
    batch = farm.batch(4)
    for _ in range(3):
        await asyncio.sleep(0.6)
        farm.sim.disconnect("a")
        await asyncio.sleep(6)
        farm.sim.reconnect("a")
    await asyncio.gather(running, return_exceptions=True)
    assert len(await batch) == 4


@pytest.mark.parametrize("stop_s", [0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5, 0.55])
@on_a_farm
async def test_awards_that_cross_the_stop_of_the_only_bidder_go_to_its_successor(farm, stop_s):
    await farm.add("old")
    farm.sim.link(delay_s=(0.05, 0.05))
    batch = farm.batch(3)
    await asyncio.sleep(0.15)
    started = asyncio.create_task(farm.add("new"))
    await asyncio.sleep(stop_s - 0.15)
    await farm.sim.stop("old")
    await asyncio.gather(started, batch)
    assert farm.shares().total() == 3
