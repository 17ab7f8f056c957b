"""The idempotency keys that the winners of jobs receive."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, cooperative, on
from agentbus.awards import lowest_bid, lowest_bids
from tests.entities.journal import simulated

from .farm import Chore


async def succeed(job, ctx):
    await asyncio.sleep(1)


async def add_workers(sim, names, runs, work=succeed):
    """Start workers whose costs rise in the order of their names. `runs` receives the name, job and key of each run."""

    class Worker(Agent):
        @cooperative(Chore, Chore, concurrency=1)
        async def do(self, job, ctx):
            runs.append((ctx.me, job.number, ctx.idempotency_key))
            await work(job, ctx)
            return job

        @do.cost
        def cost(self, job):
            return self.price

    for name in names:
        worker = Worker()
        worker.price = ord(name)
        await sim.node(name, agents={name: worker})


@pytest.mark.parametrize("replaced", ["a", "b"])
@pytest.mark.parametrize("fault", ["error", "crash", "silence"])
@simulated
async def test_replacement_inherits_the_key_of_one_of_two_winners(sim, fault, replaced):
    async def work(job, ctx):
        if ctx.me == replaced:
            await asyncio.sleep(0.5 if fault == "error" else 100)
            raise ConnectionError
        await asyncio.sleep(1)

    runs = []
    await add_workers(sim, "abc", runs, work)
    buyer = await sim.node("buyer")
    deal = asyncio.create_task(buyer.negotiate(Chore(), Chore, award=lowest_bids(2), deadline_s=60, patience_s=10))
    await sim.sleep(0.9)
    if fault == "crash":
        sim.crash(replaced)
    await deal
    keys = {name: key for name, _, key in runs}
    assert keys["a"] != keys["b"]
    assert keys["c"] == keys[replaced]


@simulated
async def test_equal_jobs_have_different_keys(sim):
    runs = []
    await add_workers(sim, "a", runs)
    buyer = await sim.node("buyer")
    await asyncio.gather(buyer.delegate(Chore(), Chore), buyer.delegate(Chore(), Chore))
    assert len({key for _, _, key in runs}) == 2


async def dispatch(sim, act):
    class Dispatcher(Agent):
        @on(Chore, durable="dispatch")
        async def take(self, chore, ctx):
            await act(ctx)

    await (await sim.node("buyer", agents=[Dispatcher()])).publish(Chore(), durable=True)
    await sim.sleep(20)


@simulated
async def test_slow_winner_and_its_replacement_supply_one_result(sim):
    async def work(job, ctx):
        await asyncio.sleep({"a": 3, "b": 10, "c": 3}[ctx.me])
        finished.append(ctx.me)

    async def act(ctx):
        deal = await ctx.negotiate(Chore(), Chore, award=lowest_bids(2), deadline_s=60, patience_s=2)
        winners.extend(winner.agent for winner in deal.winners)

    runs = []
    finished = []
    winners = []
    await add_workers(sim, "abc", runs, work)
    await dispatch(sim, act)
    keys = {name: key for name, _, key in runs}
    assert keys["c"] == keys["a"] != keys["b"]
    assert winners == finished == ["a", "b"]


@simulated
async def test_job_keeps_its_key_when_it_moves(sim):
    async def act(ctx):
        jobs = [ctx.delegate(Chore(number=number), Chore, deadline_s=60) for number in range(4)]
        if ctx.delivery.attempt == 1:
            await asyncio.gather(*jobs)
            raise ValueError
        for job in jobs:
            await job

    runs = []
    await add_workers(sim, "ab", runs)
    await dispatch(sim, act)
    assert {name for name, _, _ in runs[:4]} == {"a", "b"}
    assert [name for name, _, _ in runs[4:]] == ["a"] * 4
    assert len({key for _, _, key in runs}) == 4


@pytest.mark.parametrize("failure", ["error", "timeout"])
@simulated
async def test_equal_job_is_a_retry_only_after_a_failure(sim, failure):
    async def work(job, ctx):
        if len(runs) == 1:
            await asyncio.sleep(0 if failure == "error" else 3)
            raise ConnectionError

    async def act(ctx):
        for _ in range(3):
            with suppress(AgentBusError, TimeoutError):
                await asyncio.wait_for(ctx.delegate(Chore(), Chore), 2)

    runs = []
    await add_workers(sim, "a", runs, work)
    await dispatch(sim, act)
    assert runs[0] == runs[1] != runs[2]


@simulated
async def test_streaming_job_that_fails_after_a_chunk_passes_its_key_on(sim):
    keys = []

    class Streamer(Agent):
        @cooperative(Chore, Chore)
        async def do(self, job, ctx):
            keys.append(ctx.idempotency_key)
            yield job
            await asyncio.sleep(1)
            if len(keys) == 1:
                raise ConnectionError

        @do.cost
        def cost(self, job):
            return 1

    async def act(ctx):
        for _ in range(3):
            with suppress(AgentBusError):
                async with ctx.stream(Chore(), Chore, award=lowest_bid()) as chunks:
                    async for _ in chunks:
                        pass

    await sim.node("a", agents=[Streamer()])
    await dispatch(sim, act)
    assert keys[0] == keys[1] != keys[2]
