"""A stored job is awarded by bidding, and outlives its submitter, its buyer and its winner."""

import asyncio

import pytest

from agentbus import Agent, AllFailed, DeadlineExceeded, Message, NoBids, cooperative, stored_job
from agentbus.errors import DefinitionError, TurnCancelled
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .signalling import DAY_S, status
from .test_middleware import failed_turns


class Scan(Message, package="stored_jobs"):
    text: str = ""


class Label(Message, package="stored_jobs"):
    worker: str = ""


class Worker(Agent):
    def __init__(self, keys, price=1.0, work_s=10.0, fixes=(True,)):
        self.keys = keys
        self.price = price
        self.work_s = work_s
        self.fixes = fixes

    @cooperative(Scan, Label)
    async def label(self, scan, ctx):
        self.keys.append(ctx.idempotency_key)
        await asyncio.sleep(self.work_s / len(self.fixes))
        return Label(worker=ctx.me)

    @label.cost
    def cost(self, scan):
        return self.price


def office(**options):
    class Office(Agent):
        label = stored_job(Scan, Label, **options)

    return Office


async def submitted(sim, kind, **workers):
    if workers:
        await sim.node("workers", agents=workers)
    await sim.node("a", agents=[kind()])
    return await (await sim.node("web")).submit(kind.label, Scan(), to="office", id="1")


@simulated
async def test_best_bidder_wins_and_a_repeated_submit_joins_the_job(sim):
    keys, kind = [], office()
    job = await submitted(sim, kind, dear=Worker(keys, 9.0), cheap=Worker(keys, 2.0))
    again = await (await sim.node("other")).submit(kind.label, Scan(), to="office", id="1")
    assert await job.result() == await again.result() == Label(worker="cheap")
    assert len(keys) == 1


@simulated
async def test_job_waits_for_its_buyer_and_then_for_a_worker(sim):
    kind = office()
    await (await sim.node("web")).submit(kind.label, Scan(), to="office", id="1")
    sim.crash("web")
    job = (await sim.node("a", agents=[kind()])).turn(kind.label, to="office", id="1")
    await sim.skip(3600)
    assert await status(job) == "running"
    await sim.node("workers", agents={"late": Worker([])})
    assert await job.result() == Label(worker="late")


@pytest.mark.slow
@simulated
async def test_job_has_no_deadline_by_default(sim):
    job = await submitted(sim, office(), slow=Worker(keys := [], work_s=900))
    assert await job.result() == Label(worker="slow")
    assert len(keys) == 1


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("victim", ["a", "workers"], ids=["buyer", "winner"])
def test_job_runs_again_with_the_same_key_after_a_crash(victim, signed):
    async def scenario(sim):
        keys, kind = [], office()
        job = await submitted(sim, kind, first=Worker(keys, work_s=1000))
        await sim.until(lambda: keys)
        await sim.node("b", agents=[kind()])
        await sim.node("more", agents={"second": Worker(keys, 0.5)})
        sim.crash(victim)
        assert await job.result() == Label(worker="second")
        assert keys == [keys[0]] * 2
        await (await sim.running("web").submit(kind.label, Scan(), to="office", id="2")).result()
        assert len(set(keys)) == 2

    Simulation(signed=signed).run(scenario)


@simulated
async def test_cancelling_a_job_frees_its_winner(sim):
    job = await submitted(sim, kind := office(), only=Worker(keys := [], work_s=1000))
    await sim.until(lambda: keys)
    await job.cancel()
    with pytest.raises(TurnCancelled):
        await job.result()
    await sim.running("web").submit(kind.label, Scan(), to="office", id="2")
    await sim.until(lambda: len(keys) == 2, timeout_s=10)


@simulated
async def test_failed_job_is_listed_and_is_retried_with_its_key(sim):
    job = await submitted(sim, office(), only=Worker(keys := [], fixes=(fixes := [])))
    with pytest.raises(AllFailed, match="ZeroDivisionError"):
        await job.result()
    await sim.sleep(5)
    assert len(await failed_turns(sim.running("web"))) == 1
    fixes.append(True)
    await job.retry()
    assert await job.result() == Label(worker="only")
    assert len(set(keys)) == 1


@pytest.mark.parametrize("has_worker", [False, True])
@simulated
async def test_deadline_counts_from_submit_through_a_crash(sim, has_worker):
    kind = office(deadline_s=100)
    job = await submitted(sim, kind, **({"slow": Worker([], work_s=80)} if has_worker else {}))
    await sim.sleep(50)
    sim.crash("a")
    await sim.restart("a")
    with pytest.raises((DeadlineExceeded, NoBids)):
        await job.result()
    assert 99 < sim.now() < 103
    await sim.sleep(5)
    assert len(await failed_turns(sim.running("web"))) == 1
    if has_worker:
        await sim.stop("workers")
    await sim.node("more", agents={"fast": Worker([], 0.5)})
    await job.retry()
    assert await job.result() == Label(worker="fast")


@simulated
async def test_job_that_has_waited_in_the_log_past_its_deadline_is_not_offered(sim):
    kind = office(deadline_s=100)
    job = await (await sim.node("web")).submit(kind.label, Scan(), to="office", id="1")
    await sim.skip(200)
    await sim.node("a", agents={"office": kind(), "only": Worker(keys := [])})
    with pytest.raises(DeadlineExceeded, match="the stored job has no result after 100 s"):
        await job.result()
    assert (keys, sim.now() < 210) == ([], True)


@pytest.mark.extended
@simulated
async def test_job_above_its_value_is_listed_after_a_day(sim):
    job = await submitted(sim, office(value=5), dear=Worker(keys := [], 9.0))
    await sim.skip(DAY_S)
    assert (await status(job), keys) == ("failed", [])
    assert len(await failed_turns(sim.running("web"))) == 1


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"deadline_s": 0}, "deadline_s=0 is invalid"),
        ({"deadline_s": "1h"}, "deadline_s='1h' is invalid"),
        ({"deadline_s": 8 * DAY_S}, "up to seven days"),
        ({"award": "lowest"}, "award"),
        ({"value": "much"}, "value"),
        ({"team": 7}, "team"),
        ({"concurrency": 0}, "concurrency"),
    ],
)
def test_wrong_option_fails_at_import(options, text):
    with pytest.raises(DefinitionError, match=text):
        office(**options)


def test_message_in_place_of_its_class_fails_at_import():
    with pytest.raises(DefinitionError, match=r"stored_job: Scan\(\) is not a protobuf message class"):
        stored_job(Scan(), Label)
