"""A coordinator waits for learners only while more can be found, and notices when its search has failed."""

import numpy as np
import pytest

from agentbus import Node
from agentbus.learning import Federation
from agentbus.learning._learner_discovery import LearnerDiscovery
from agentbus.membership import Membership

from .toys import Adds, Judges, numbers, simulate


async def test_an_unexpected_error_of_the_search_is_logged_and_ends_the_wait(monkeypatch, caplog):
    monkeypatch.setattr(Node, "gather", lambda *_, **__: 1 / 0)
    async with Node("memory://failing-discovery") as node, LearnerDiscovery(node, "digits") as discovery:
        with pytest.raises(ZeroDivisionError):
            await discovery.ready(1, grace_s=1.0, deadline_s=10.0)
        assert "the task 'federation digits: roll call' failed" in caplog.messages


@pytest.mark.parametrize(("grace_s", "ends_s"), [(0, [0.25, 0.25]), (1, [0.25, 1.25]), (3, [3.25, 3.25])])
def test_first_round_runs_during_a_grace_period_without_a_roll_call(grace_s, ends_s):
    async def work(sim, node):
        return [sim.now() async for _ in Federation(node, [np.zeros(1)], name="toys", grace_s=grace_s).rounds(2)]

    assert simulate({"a": Adds(1)}, work) == pytest.approx(ends_s, abs=0.1)


@pytest.mark.parametrize(("crashes", "counted"), [(False, ("far", "near")), (True, ("near",))])
def test_first_round_waits_one_more_roll_call_for_a_known_learner(crashes, counted):
    async def work(sim, node):
        await node.add(Membership())
        await node.add(Adds(1), name="near")
        await sim.node("far", agents=[Membership(), Adds(2)])
        await sim.sleep(2)
        sim.link("far", delay_s=(0.15, 0.15))
        if crashes:
            sim.crash("far")
        return [done.counted async for done in Federation(node, [np.zeros(1)], name="toys").rounds(1)]

    assert simulate({}, work) == [counted]


@pytest.mark.parametrize("delay_s", [3, 12])
def test_distant_learner_joins_the_run(delay_s):
    async def work(sim, node):
        sim.uplink("far", delay_s=(delay_s, delay_s))
        federation = Federation(node, [np.zeros(1)], name="toys")
        return [done.counted async for done in federation.rounds(8)][-1]

    assert simulate({"near": Adds(1, takes_s=8), "far": Adds(2)}, work) == ("far", "near")


def test_further_call_waits_only_until_the_known_learners_have_replied():
    async def work(sim, node):
        federation = Federation(node, [np.zeros(1)], name="toys")
        await numbers(federation, 1)
        began_s = sim.now()
        await federation.evaluate()
        assert sim.now() - began_s < 0.5
        sim.uplink("b", delay_s=(3, 3))
        return list((await federation.evaluate()).evaluations)

    assert simulate({"a": Judges(1), "b": Judges(2)}, work) == ["a", "b"]
