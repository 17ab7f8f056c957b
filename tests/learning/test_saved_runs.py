"""The identity of a run: which programs continue a saved run, and how a run is given up.

These tests check a guarantee of SECURITY.md: a standby coordinator takes over only with the same privacy settings.
"""

import asyncio
import math

import numpy as np
import pytest

from agentbus import Node
from agentbus.errors import Busy, ConfigurationError
from agentbus.learning import (
    Federation,
    NamedWeights,
    Update,
    adam,
    clipped,
    drop_run,
    list_runs,
    masks,
    median,
    momentum,
    noise,
    trimmed_mean,
)
from agentbus.learning._run_identity import CALLS_KEPT, RoundsCall, RunIdentity
from agentbus.learning._weight_layout import ModelLayout
from agentbus.learning.standby import CoordinatorFailover, Saved

from .toys import Adds, Judges, interrupt, numbers, simulate

START = [np.zeros(3)]


class Steps(Adds):
    """Adds the plan's `step` to all weights."""

    def fit(self, weights, plan):
        return Update([each + plan["step"] for each in weights])


class OwnRule:
    single = True

    def __call__(self, updates, samples, at):
        return median()(updates, samples, at)


def toys(node, start=START, **options):
    return Federation(node, start, name="toys", **options)


def pair():
    return {"a": Adds(1), "b": Adds(1)}


@pytest.mark.parametrize(
    ("first", "second", "text"),
    [
        ({}, {"rule": median()}, r"rule=mean\(\), and this program has rule=median\(\)"),
        ({"rule": trimmed_mean(0.1)}, {"rule": trimmed_mean(0.2)}, r"rule=trimmed_mean\(0.2\)"),
        ({"rule": OwnRule()}, {}, "the saved run has rule=OwnRule,"),
        ({"server": momentum(0.9)}, {"server": adam()}, "server=momentum"),
        ({}, {"sample": 0.5}, "sample=1.0, and this program has sample=0.5"),
        ({"privacy": masks(2)}, {}, r"privacy=masks\(threshold=2\), and this program has privacy=None"),
        ({"privacy": noise(4)}, {"privacy": noise(2)}, r"sigma=4.0.*sigma=2.0"),
        ({"privacy": noise(4)}, {"privacy": noise(4, learners=9)}, "learners=9"),
        ({}, {"start": [np.zeros(4)]}, r"start\[0\] has the shape \(3,\)"),
        ({}, {"start": [np.zeros(3, "f4")]}, "the type '<f8'"),
        ({}, {"start": START * 2}, "has 1 arrays, and start has 2"),
        (
            {"start": NamedWeights({"u": START[0], "v": START[0]})},
            {"start": NamedWeights({"v": START[0], "u": START[0]})},
            "the name 'u'",
        ),
    ],
)
def test_program_that_differs_gets_the_difference_and_the_remedy(first, second, text):
    async def work(_, node):
        await interrupt(toys(node, **first), 5, after=2)
        with pytest.raises(ConfigurationError, match=text) as caught:
            await numbers(toys(node, **second), 5)
        assert "restart=True" in str(caught.value)
        assert "agentbus learning drop toys" in str(caught.value)
        return await numbers(toys(node, **first), 5)

    assert simulate(pair(), work) == [3, 4, 5]


def test_plan_is_compared_by_its_values():
    async def work(_, node):
        await interrupt(toys(node), 5, after=2, rate=1.0, epochs=2)
        with pytest.raises(
            ConfigurationError, match="has no mu, rate=1, and the plan of this program has mu=3, rate=2"
        ):
            await numbers(toys(node), 5, rate=2, epochs=2, mu=3)
        return await numbers(toys(node), 3, epochs=2, rate=1)

    assert simulate(pair(), work) == [3]


def test_rule_is_compared_by_its_values():
    async def work(_, node):
        await interrupt(toys(node, rule=clipped(1)), 3, after=2)
        return await numbers(toys(node, rule=clipped(1.0)), 3)

    assert simulate(pair(), work) == [3]


def test_number_of_rounds_may_grow_but_not_fall_below_the_saved_round():
    async def work(_, node):
        await interrupt(toys(node), 5, after=3)
        with pytest.raises(ConfigurationError, match="has completed 3 rounds, and this program asks for only 2"):
            await numbers(toys(node), 2)
        return await numbers(toys(node, enough=1, deadline_s=9.0), 7)

    assert simulate(pair(), work) == [4, 5, 6, 7]


def test_start_with_other_values_continues_with_a_warning():
    async def work(_, node):
        await interrupt(toys(node), 4, after=2)
        federation = toys(node, [np.full(3, 50.0)])
        return await numbers(federation, 4), federation.weights[0][0]

    logged = []
    assert simulate(pair(), work, logged=logged) == ([3, 4], 4.0)
    assert sum("the start weights differ" in each for each in logged) == 1


def test_run_without_a_round_is_not_in_the_way():
    async def work(sim, node):
        waiting = asyncio.create_task(numbers(toys(node, enough=9), 5, rate=1))
        await sim.sleep(2.0)
        waiting.cancel()
        await asyncio.wait({waiting})
        return await numbers(toys(node, [np.zeros(7)], rule=median()), 2, rate=2)

    assert simulate(pair(), work) == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("takes_s", [0.2, 5.0], ids=["after a round", "in the first round"])
def test_stand_by_that_differs_gets_the_error_while_the_coordinator_works(takes_s):
    async def work(sim, node):
        first = asyncio.create_task(numbers(toys(node, privacy=masks(2)), 20))
        await sim.sleep(0.5)
        with pytest.raises(ConfigurationError, match="privacy=None"):
            await numbers(toys(await sim.node("other")), 20)
        assert sim.now() < 4.0
        return await first

    assert simulate({name: Adds(1, takes_s=takes_s) for name in "ab"}, work) == list(range(1, 21))


async def three_calls(federation):
    return [await numbers(federation, 3, step=step) for step in (100, 10, 1)], federation.weights[0][0]


def test_program_with_several_calls_continues_in_the_interrupted_call():
    async def work(_, node):
        whole = await three_calls(toys(node, server=momentum(0.5)))
        federation = toys(node, server=momentum(0.5))
        await numbers(federation, 3, step=100)
        await interrupt(federation, 3, after=1, step=10)
        with pytest.raises(ConfigurationError, match="step=100"):
            await numbers(toys(node, server=momentum(0.5)), 3, step=10)
        changed = toys(node, server=momentum(0.5))
        await numbers(changed, 3, step=100)
        with pytest.raises(ConfigurationError, match="step=10,"):
            await numbers(changed, 3, step=20)
        return whole, await three_calls(toys(node, server=momentum(0.5)))

    (_, expected), (rounds, weight) = simulate({"a": Steps(1)}, work)
    assert rounds == [[], [2, 3], [1, 2, 3]]
    assert weight == expected


@pytest.mark.parametrize("joins_s", [0.1, 5.2])
@pytest.mark.parametrize("crash_s", [6.3, 7.6, 8.5])
def test_stand_by_follows_several_calls(joins_s, crash_s):
    async def work(sim, node):
        first = asyncio.create_task(three_calls(toys(node, enough=1)))
        await sim.sleep(joins_s)
        second = asyncio.create_task(three_calls(toys(await sim.node("other"), enough=1)))
        await sim.sleep(crash_s - joins_s)
        sim.crash("coordinator")
        await asyncio.gather(first, return_exceptions=True)
        return await second

    rounds, weight = simulate({"a": Steps(1, takes_s=0.7)}, work)
    assert weight == 333
    assert rounds[0] == []
    assert rounds[2]


def test_later_call_may_change_the_plan_of_a_loop_that_was_left():
    async def work(_, node):
        federation = toys(node)
        await interrupt(federation, 4, after=2, step=10)
        return await numbers(federation, 4, step=1), federation.weights[0][0]

    assert simulate({"a": Steps(1)}, work) == ([3, 4], 22.0)


def test_later_call_does_not_take_the_result_of_another_federation_object():
    async def work(_, node):
        federation = toys(node)
        await numbers(federation, 2, step=1)
        await numbers(toys(node), 2, step=100)
        return await numbers(federation, 2, step=1), federation.weights[0][0]

    assert simulate({"a": Steps(1)}, work) == ([1, 2], 4.0)


@pytest.mark.parametrize("dies", [False, True])
def test_copy_that_starts_between_two_calls_does_not_stop_the_program(dies):
    async def work(sim, node):
        federation = toys(node, enough=1)
        await numbers(federation, 3, step=100)
        copy = asyncio.create_task(three_calls(toys(await sim.node("other"), enough=1)))
        await sim.sleep(4.25)
        async with CoordinatorFailover(node, "toys") as post:
            record = await post.newest()
        assert (record.has_progress, record.finished, record.identity.call_count) == (True, False, 1)
        if dies:
            sim.crash("other")
        rounds = [await numbers(federation, 3, step=step) for step in (10, 1)]
        return rounds, federation.weights[0][0], await asyncio.gather(copy, return_exceptions=True)

    rounds, weight, (copied,) = simulate({"a": Steps(1, takes_s=0.9)}, work)
    assert (rounds, weight) == ([[1, 2, 3]] * 2, 333)
    assert dies or copied == ([[1, 2, 3]] * 3, 333)


@pytest.mark.parametrize(("steps", "expected"), [((100,), [[2, 3], [1, 2, 3]]), ((100, 10), [[], [2, 3]])])
def test_rounds_that_a_skipped_call_has_loaded_are_not_repeated_if_their_run_is_replaced(steps, expected):
    async def work(_, node):
        first, second = toys(node), toys(node)
        for step in steps:
            await numbers(first, 3, step=step)
        await interrupt(first, 3, after=1, step=steps[-1] // 10)
        assert await numbers(second, 3, step=100) == []
        await interrupt(toys(node, restart=True), 3, after=1, step=100)
        return [await numbers(second, 3, step=step) for step in (10, 1)], second.weights[0][0]

    assert simulate({"a": Steps(1)}, work) == (expected, 333)


def test_later_call_counts_the_models_of_the_interrupted_copy_that_it_replaces():
    async def work(_, node):
        federation = toys(node, privacy=noise(4))
        await numbers(federation, 2, rate=1)
        await interrupt(toys(node, privacy=noise(4)), 2, after=1, rate=1)
        assert await numbers(federation, 2, rate=2) == [1, 2]
        return federation.epsilon(4), toys(node, privacy=noise(4)).epsilon(5)

    logged = []
    spent, five_rounds = simulate(pair(), work, logged=logged)
    assert spent == pytest.approx(five_rounds)
    assert sum("replaces an interrupted run" in each for each in logged) == 1


@pytest.mark.parametrize(("options", "rate", "text"), [({"rule": median()}, 1, "rule=median"), ({}, 7, "rate=7")])
def test_later_call_keeps_the_interrupted_run_of_another_program(options, rate, text):
    async def work(_, node):
        federation = toys(node)
        await numbers(federation, 2, rate=1)
        await interrupt(toys(node, **options), 2, after=1, rate=rate)
        with pytest.raises(ConfigurationError, match=text):
            await numbers(federation, 2, rate=2)
        return await numbers(toys(node, **options), 2, rate=rate)

    assert simulate(pair(), work) == [2]


@pytest.mark.parametrize("server", [momentum(0.9), adam(0.1)])
def test_server_optimizer_keeps_its_state_between_calls(server):
    async def work(_, node):
        once, thrice = toys(node, server=server), toys(node, server=server)
        await numbers(once, 6)
        for _ in range(3):
            await numbers(thrice, 2)
        return once.weights[0], thrice.weights[0]

    assert np.array_equal(*simulate(pair(), work))


def test_identity_records_a_bounded_number_of_calls():
    layout = ModelLayout.of(START)
    identity = RunIdentity(start_hash=b"", start_layout=layout, settings={}, layout=layout)
    for index in range(CALLS_KEPT + 5):
        identity = identity.with_call(index, RoundsCall.of(f'{{"step": {index}}}'))
    assert len(identity.calls) == CALLS_KEPT
    assert identity.call(4) is None
    assert identity.call(5) == RoundsCall.of('{"step": 5}')._replace(plan="")
    assert identity.call(CALLS_KEPT + 4).plan == f'{{"step": {CALLS_KEPT + 4}}}'


def test_restart_gives_up_the_saved_run_once():
    async def work(_, node):
        await interrupt(toys(node), 5, after=2, rate=1)
        federation = toys(node, [np.zeros(5)], restart=True)
        await interrupt(federation, 4, after=2)
        return await numbers(federation, 4), federation.weights[0].tolist()

    assert simulate(pair(), work) == ([3, 4], [4.0] * 5)


def test_restart_and_drop_are_refused_only_while_the_coordinator_lives():
    async def work(sim, node):
        first = asyncio.create_task(numbers(toys(node), 1000))
        other = await sim.node("other")
        await sim.sleep(3.0)
        assert [run.state for run in await list_runs(other)] == ["running"]
        with pytest.raises(Busy, match="on the node 'coordinator' is at work"):
            await numbers(toys(other, restart=True), 2)
        with pytest.raises(Busy):
            await drop_run(other, "toys")
        sim.crash("coordinator")
        await asyncio.gather(first, return_exceptions=True)
        assert [run.state for run in await list_runs(other)] == ["interrupted"]
        return await numbers(toys(other, restart=True), 2)

    assert simulate({"a": Adds(1, takes_s=0.5)}, work) == [1, 2]


def test_runs_are_listed_and_dropped():
    async def work(_, node):
        assert await list_runs(node) == []
        await interrupt(toys(node, rule=median()), 5, after=2, epochs=3)
        (run,) = await list_runs(node)
        assert (run.name, run.state, run.round, run.plan) == ("toys", "interrupted", 2, '{"epochs": 3}')
        assert run.settings["rule"] == "median()"
        assert math.isinf(run.epsilon())
        assert await drop_run(node, "toys") == run
        assert await list_runs(node) == []
        with pytest.raises(ConfigurationError, match="has no saved run"):
            await drop_run(node, "toys")
        assert await numbers(toys(node), 1) == [1]
        return [run.state for run in await list_runs(node)]

    assert simulate(pair(), work) == ["finished"]


def test_run_without_an_identity_continues_with_an_infinite_epsilon():
    """Version 0.1 saved all arrays, and an optimizer state of the same size."""
    start = NamedWeights({"base": np.zeros(2), "head": np.zeros(3)}, frozen=["base"])

    class Head(Adds):
        def fit(self, weights, plan):
            return Update([weights[0], weights[1] + 0.25])

    async def work(_, node):
        async with CoordinatorFailover(node, "toys") as post:
            await post.take()
            await post.save(Saved(2, [np.full(2, 7.0), np.ones(3)], (np.array([0.0, 0.0, 2.0, 2.0, 2.0]),)))
        with pytest.raises(ConfigurationError, match="has 2 arrays"):
            await numbers(toys(node), 3)
        options = {"server": momentum(0.5), "privacy": noise(1e-9)}
        await interrupt(toys(node, start, **options), 4, after=3)
        federation = toys(node, start, **options)
        assert await numbers(federation, 4) == [4]
        return federation

    federation = simulate({"a": Head(1)}, work)
    assert federation.weights[0].tolist() == [7.0, 7.0]
    assert federation.weights[1] == pytest.approx(np.full(3, 1 + 1.25 + 0.875))
    assert math.isinf(federation.epsilon(4))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("learner", "survives", "expected", "warning"),
    [
        (Judges, True, [3, 4], "continues with the learners' copy"),
        (Adds, True, [2, 3, 4], "continues with the learners' copy"),
        (Judges, False, [1, 2, 3, 4], "starts again"),
    ],
)
async def test_coordinator_on_a_new_disk(learner, survives, expected, warning, tmp_path, caplog):
    url, start = f"memory://{tmp_path.name}", [np.zeros(300_000)]
    async with Node(url, agents={"a": learner(1)}, content=tmp_path / "learner") as site:
        async with Node(url, content=tmp_path / "old") as node:
            await interrupt(toys(node, start, enough=1), 4, after=2)
        if not survives:
            await site.remove("a")
            await site.add(learner(1), name="a")
        async with Node(url, content=tmp_path / "new") as node:
            federation = toys(node, start, enough=1)
            assert await numbers(federation, 4) == expected
    assert federation.weights[0][-1] == 4.0
    assert warning in caplog.text


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("survives", "expected"), [(True, [[], [1, 2, 3]]), (False, [[1, 2, 3]] * 2)])
async def test_program_with_several_calls_on_a_new_disk(survives, expected, tmp_path):
    url, start = f"memory://{tmp_path.name}", [np.zeros(300_000)]
    async with Node(url, agents={"a": Steps(1)}, content=tmp_path / "learner") as site:
        async with Node(url, content=tmp_path / "old") as node:
            federation = toys(node, start, enough=1)
            await numbers(federation, 3, step=10)
            await interrupt(federation, 3, after=1, step=1)
        if not survives:
            await site.remove("a")
            await site.add(Steps(1), name="a")
        async with Node(url, content=tmp_path / "new") as node:
            federation = toys(node, start, enough=1)
            assert [await numbers(federation, 3, step=step) for step in (10, 1)] == expected
    assert federation.weights[0][-1] == 33.0
