"""No single event ends a run, and each event costs at most two rounds."""

import asyncio

import numpy as np
import pytest

from agentbus import TooFewReplies
from agentbus.learning import Federation, masks, noise

from .toys import Adds, Judges, numbers, simulate

START = [np.zeros(3)]
OPTIONS = {
    "open": {},
    "enough": {"enough": 3},
    "sample": {"sample": 0.25},
    "masks": {"privacy": masks(3)},
    "sampled masks": {"privacy": masks(2), "sample": 0.5},
    "noise": {"privacy": noise(0.0, clip=9.0, seed=1), "sample": 0.5},
}
each_option = pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)


def toys(node, **options):
    return Federation(node, START, name="toys", **options)


def test_learners_that_join_a_masked_run_take_part():
    async def work(sim, node):
        counted = []
        async for done in toys(node, privacy=masks(2)).rounds(4):
            counted.append(len(done.counted))
            if done.number == 2:
                for name in "defg":
                    await sim.node(name, agents=[Adds(1)])
                await sim.sleep(3.0)
        return counted

    assert simulate({name: Adds(1) for name in "abc"}, work) == [3, 3, 7, 7]


@pytest.mark.sampled
@each_option
@pytest.mark.parametrize("odd", ["raise", "nan"])
def test_broken_learner_does_not_end_the_run(options, odd):
    async def work(_, node):
        return [done async for done in toys(node, **options).rounds(12)]

    rounds = simulate({name: Adds(1) for name in "abc"} | {"broken": Adds(1, odd)}, work)
    assert len(rounds) == 12
    assert not any("broken" in done.counted for done in rounds)


def test_sampled_run_of_broken_learners_only_is_an_error():
    async def work(sim, node):
        with pytest.raises(TooFewReplies, match="no data"):
            await numbers(toys(node, sample=0.25), 5)
        return sim.now()

    assert simulate({name: Adds(1, "raise") for name in "abcd"}, work) < 5.0


@pytest.mark.slow
@pytest.mark.sampled(2)
@each_option
def test_sleeping_learner_delays_one_round_and_returns_when_it_wakes(options):
    async def work(sim, node):
        durations, counted, begun_s = [], set(), sim.now()
        async for done in toys(node, deadline_s=20.0, **options).rounds(24):
            durations.append(sim.now() - begun_s)
            if done.number == 1:
                sim.freeze("d")
            if done.number == 10:
                sim.thaw("d")
                await sim.sleep(5.0)
            if done.number > 10:
                counted.update(done.counted)
            begun_s = sim.now()
        return durations, counted

    durations, counted = simulate({name: Judges(1) for name in "abcd"}, work)
    assert sum(each > 5.0 for each in durations) == 1
    assert "d" in counted


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"enough": 3}, {"privacy": masks(2)}], ids=["open", "enough", "masks"])
@pytest.mark.parametrize("at_s", [0.0, 0.005, 0.015, 0.025, 0.045])
def test_short_broker_restart_costs_at_most_two_rounds(options, at_s):
    async def work(sim, node):
        async def restart():
            await sim.sleep(at_s)
            sim.crash("broker")
            await sim.sleep(0.1)
            await sim.restart("broker")

        rounds, restarting = [], None
        async for done in toys(node, deadline_s=10.0, **options).rounds(12):
            rounds.append(done)
            if done.number == 2:
                await sim.sleep(3.0)  # the roll calls find all learners idle
                restarting = asyncio.create_task(restart())
        await restarting
        return rounds, sim.now()

    rounds, now_s = simulate({name: Judges(1) for name in "abc"}, work)
    assert sum(len(done.counted) < 3 for done in rounds) <= 2
    assert all("first" in done.evaluation for done in rounds)
    assert now_s < 14.0
