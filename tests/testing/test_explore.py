"""`explore` finds typical mistakes, shrinks and replays them, and passes correct programs."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path
from unittest import SkipTest

import pytest

from agentbus import Agent, NotConnected, on_start
from agentbus.errors import ConfigurationError
from agentbus.testing import NotDeterministic, Simulation, SimulationFailed, explore
from tests.testing import mistakes


class Idle(Agent):
    pass


async def idle(sim, *nodes, **options):
    await sim.node("a", agents=[Idle()])
    await sim.node("web")
    async with sim.chaos(*nodes, **{"settle_s": 1.0, **options}):
        await sim.sleep(1.0)


def story_of(scenario, error=AssertionError, **options):
    with pytest.raises(error) as found:
        explore(scenario, **options)
    assert found.type is error, found.value
    return found.value.__notes__[-1].splitlines()


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("scenario", mistakes.MISTAKES)
def test_mistake_is_found_shrunk_and_replayed(scenario):
    story = story_of(scenario)
    assert 1 <= sum(line.startswith("  At ") for line in story) <= 2
    with pytest.raises(AssertionError):
        eval(story[-1], {"Simulation": Simulation, scenario.__name__: scenario})


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("runs", [3, pytest.param(200, marks=[pytest.mark.extended, pytest.mark.timeout(900)])])
@pytest.mark.parametrize("scenario", mistakes.MISTAKES)
def test_corrected_program_passes(scenario, runs):
    explore(partial(scenario, fixed=True), runs=runs)


@pytest.mark.extended
def test_failure_replays_in_a_process_with_another_hash_seed():
    *story, _, replay = story_of(mistakes.window_in_a_rare_branch)
    assert story[-1].endswith("await asyncio.sleep(0)")
    program = f"from agentbus.testing import Simulation; from tests.testing.mistakes import *; {replay}"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONHASHSEED": "4711"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "\n".join(story[1:]) in done.stderr


@pytest.mark.extended
def test_shrinking_keeps_exactly_the_faults_that_matter():
    async def scenario(sim):
        await idle(sim, max_faults=12)
        if sim.log.find("crash") and sim.log.find("pause"):
            pytest.fail("both have happened")

    faults = [line.partition(", ")[2] for line in story_of(scenario, pytest.fail.Exception) if "  At " in line]
    assert sorted(faults) == ["a crashes, and is down for 0.1 s", "a is paused for 0.1 s"]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["uuid", "uuid after a fault", "shared state"])
def test_nondeterministic_scenario_is_reported(cause):
    earlier_runs = []

    async def scenario(sim):
        await idle(sim, kinds=["crash"])
        earlier_runs.append(sim.seed)
        if cause == "shared state":
            assert len(earlier_runs) != 4
        elif cause == "uuid" or sim.log.find("crash"):
            sim.note(str(uuid.uuid4()))

    with pytest.raises(NotDeterministic, match="differ here"):
        explore(scenario, runs=3)


def test_failure_without_faults_says_so():
    async def scenario(sim):
        raise KeyError("tea")

    assert story_of(scenario, KeyError)[0] == "The scenario fails without any fault."


def test_uncaught_error_of_a_call_gets_a_hint():
    async def scenario(sim):
        web = await sim.node("web")
        async with sim.chaos(kinds=["outage"], settle_s=0):
            await sim.sleep(3.0)
            await web.publish(mistakes.Order())

    assert "Catch AgentBusError" in story_of(scenario, NotConnected)[-3]


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind",
    [
        "crash",
        "stop",
        "pause",
        "disconnect",
        "partition",
        "freeze",
        "delay",
        "outage",
        "election",
        "power_loss",
        "clock",
    ],
)
def test_overlapping_faults_have_ended_after_the_block(kind):
    async def scenario(sim):
        await idle(sim, kinds=[kind])
        began_s = sim.now()
        for number in range(10):
            await sim.running("a").publish(mistakes.Order(number=number), durable=True)
        assert sim.now() == began_s
        assert sim.log.find("note", source="chaos")

    Simulation(faults=[(0.1, kind, "a", 4.0), (0.2, kind, "a", 15.0)]).run(scenario)


def test_chaos_without_explore_draws_its_faults_from_the_seed():
    def faults_of(seed):
        sim = Simulation(seed)
        sim.run(partial(idle, kinds=["crash"]))
        assert not sim.log.find("crash", source="web")
        return sim.log.find("note", source="chaos")

    assert faults_of(1) == faults_of(1) != faults_of(2)


def test_node_that_cannot_start_again_fails_the_run():
    class Locked(Agent):
        def __init__(self, files):
            self.files = files

        @on_start
        async def lock(self, ctx):
            if self.files:
                raise FileExistsError("lock")
            self.files.append("lock")

    async def scenario(sim):
        await sim.node("a", agents=[Locked([])])
        async with sim.chaos():
            pass

    with pytest.raises(SimulationFailed, match="'a' has not started again"):
        Simulation(faults=[(1, "crash", "a", 1)]).run(scenario)


def test_stop_at_the_end_of_a_restart_leaves_no_task():
    faults = [(0.0, "stop", "a", 4.0), (3.5, "stop", "a", 0.1, "await Biller.bill+2")]
    sim = Simulation(faults=faults)
    sim.run(partial(mistakes.window_in_a_rare_branch, fixed=True))
    assert len(sim.log.find("up", source="a")) == 3


async def nested(sim):
    async with sim.chaos("broker"):
        await idle(sim)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: explore(lambda sim: asyncio.sleep(1)), "no chaos block"),
        (lambda: explore(idle, runs=0), "runs=0"),
        (lambda: explore(nested), "still open"),
        (lambda: explore(lambda sim: idle(sim, "b")), "no member 'b'"),
        (lambda: explore(lambda sim: idle(sim, ["a"])), "names of nodes"),
        (lambda: explore(lambda sim: idle(sim, "web", kinds=["crash"])), "no fault that it could inject"),
        (lambda: explore(partial(idle, kinds="crash")), "is a string"),
        (lambda: explore(partial(idle, kinds=["fire"])), "Choose from crash"),
        (lambda: explore(partial(idle, max_faults=0)), "max_faults=0"),
        (lambda: explore(partial(idle, settle_s=-1)), "settle_s=-1"),
        (lambda: Simulation(faults=(1, "crash", "a", 1)), "is not a fault"),
        (lambda: Simulation(faults=[(-1, "crash", "a", 1)]), "is not a fault"),
        (lambda: Simulation(faults=[(1, "crash", "broker", 1)]), "'outage'"),
        (lambda: Simulation(faults=[(0, "crash", "a", 1, "await Idle.work+9")]).run(idle), "never reached"),
        (lambda: Simulation(faults=[(0, "clock", "a", 1)]).run(idle), "permits its kind"),
        (lambda: Simulation(faults=[(1, "crash", "b", 1)]).run(idle), "no chaos block covers 'b'"),
    ],
)
def test_wrong_use_is_refused(call, message):
    with pytest.raises(ConfigurationError, match=message):
        call()


def test_story_names_an_added_agent_that_a_restart_omits():
    async def scenario(sim):
        node = await sim.node("a", agents=[Idle()])
        await node.add(Idle(), name="late")
        async with sim.chaos(kinds=["crash"], settle_s=1.0):
            await sim.sleep(1.0)
        assert "late" in sim.running("a").cells

    with pytest.raises(AssertionError, match=r"The restart omits the added agents late\."):
        explore(scenario)


def test_skipped_scenario_is_not_repeated():
    runs = []

    async def scenario(sim):
        runs.append(sim)
        raise SkipTest

    with pytest.raises(SkipTest):
        explore(scenario)
    assert len(runs) == 1


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, SystemExit, SkipTest])
def test_interrupted_shrinking_shows_how_to_replay_the_failure(interruption):
    failed_plans = []

    async def scenario(sim):
        starts = []

        class Counter(Agent):
            @on_start
            async def count(self, ctx):
                starts.append(ctx.me)

        if len(failed_plans) == 2:  # The plan has failed, and the check for determinism has repeated it.
            raise interruption
        await sim.node("a", agents=[Counter()])
        async with sim.chaos(kinds=["crash"], settle_s=1.0):
            await sim.sleep(1.0)
        if len(starts) > 1:
            failed_plans.append(sim.seed)
            raise AssertionError("restarted")

    heading, replay = story_of(scenario, interruption)
    assert "fails with AssertionError" in heading
    failed_plans.clear()
    with pytest.raises(AssertionError, match="restarted"):
        eval(replay, {"Simulation": Simulation, "scenario": scenario})
