"""Learners without a coordinator, in virtual time."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest

from agentbus import Context, Node, Supervision, on
from agentbus.errors import AgentStopped, Closed, ConfigurationError, TooFewReplies
from agentbus.faults import Fault
from agentbus.learning._model import Plan, Update
from agentbus.learning._weight_serialization import Weights, forms
from agentbus.learning.gossiping import Gossip, complete, links, ring
from agentbus.learning.gossiping import _peer_discovery as meeting
from agentbus.learning.gossiping._codec import LearnerState, LearnerStateQuery, ModelShare, run_id
from agentbus.membership import Membership, local
from agentbus.testing import Simulation
from bench.learning.kills import once

from .fleet import Drawn, Marks, gossip, host, place, start


def test_learners_agree_on_what_all_of_them_have_seen() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number, graph=complete()) for number in range(5)}
        early = asyncio.create_task(learners["n0"].finished())  # before its node starts
        await host(sim, learners)
        found = [place(await learner.finished()) for learner in learners.values()]
        assert found == pytest.approx([2.0] * 5, abs=0.05)
        assert place(await early) == found[0]
        assert sim.now() < 10.0
        rounds = [done async for done in learners["n1"].progress()]
        assert [done.number for done in rounds] == list(range(1, 41))
        assert all(done.counted == tuple(learners) and not done.left_out for done in rounds)
        assert rounds[0].metrics["loss"] == pytest.approx(0.9)

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
def test_a_late_learner_goes_on_from_the_newest_model() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number, rounds=100) for number in range(4)}
        await host(sim, learners)
        async for done in learners["n0"].progress():
            if done.number == 60:
                break
        late = gossip(1.5, rounds=100)
        await host(sim, {"late": late})
        first = (await anext(late.progress())).number
        assert first > 60
        assert place(await late.finished()) == pytest.approx(1.5, abs=0.1)
        later = gossip(9.0, rounds=100)  # all have finished
        await host(sim, {"later": later})
        assert place(await later.finished()) == pytest.approx(1.5, abs=0.1)

    Simulation(seed=2).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_every_run_ends_whoever_is_killed(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        sim.link(delay_s=(0.0, 0.01), duplicate=0.1)
        learners = {f"n{number}": gossip(number, rounds=30) for number in range(5)}
        await host(sim, learners)
        await sim.sleep(sim.rng.uniform(0.0, 3.0))
        sim.crash("n4")
        back = sim.rng.random() < 0.5
        if back:
            await sim.sleep(sim.rng.uniform(0.0, 3.0))
            await sim.restart("n4")
        for name in ("n0", "n1", "n2", "n3"):
            async with asyncio.timeout(30.0):
                assert 1.2 < place(await learners[name].finished()) < 2.3
                counted = [done async for done in learners[name].progress()]
            assert [done.number for done in counted] == sorted({done.number for done in counted})
        assert sim.now() < 12.0

    Simulation(seed=seed).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_no_update_counts_twice_whenever_a_neighbour_is_killed(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        sim.link(delay_s=(0.0, 0.05))
        learners = [Gossip(Marks(row), [np.zeros((4, 10))], rounds=10) for row in range(4)]
        await host(sim, {f"n{row}": learner for row, learner in enumerate(learners)})
        await sim.sleep(sim.rng.uniform(0.25, 0.4) if seed % 2 else sim.rng.uniform(0.25, 1.6))
        sim.crash("n0")
        for learner in learners[1:]:
            (weights,) = await learner.finished()
            assert once(weights, graph=True)
            assert weights.sum() > 8.0

    Simulation(seed=seed).run(scenario)


def test_false_messages_are_refused_and_told_once() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number) for number in (1, 2)}
        await host(sim, learners)
        stranger = await sim.node("stranger")
        run = run_id("points", 40, forms(start()))
        nan, zeros = np.full(4, np.nan).tobytes(), bytes(32)
        await sim.sleep(2.0)
        state = await stranger.request(LearnerStateQuery(), LearnerState, to="n1")
        for false in (
            ModelShare(run=run + 1, round=20, mass=0.5, model=zeros),
            ModelShare(run=run, round=41, mass=0.5, model=zeros),
            ModelShare(run=run, round=20, mass=float("nan"), model=zeros),
            ModelShare(run=run, round=20, mass=-1.0, model=zeros),
            ModelShare(run=run, round=20, mass=0.5, model=b"no model"),
            ModelShare(run=run, round=1, mass=0.5, model=nan),
            ModelShare(run=run, round=40, model=nan, last=True),
        ):
            false.origin.plan = state.origin.plan
            await stranger.send(false, to="n1")
        assert place(await learners["n1"].finished()) == pytest.approx(1.5, abs=0.1)
        assert {done.counted async for done in learners["n1"].progress()} == {("n1", "n2")}
        told = [entry["learner"] for entry in sim.logs if "left out" in str(entry["event"])]
        assert len(told) == 1

    Simulation(seed=14).run(scenario)


class Bad(Drawn):
    """Returns something else than a model."""

    def __init__(self, result: object) -> None:
        super().__init__(0.0)
        self.result = result

    def fit(self, weights: Weights, plan: Plan) -> Update:
        if isinstance(self.result, Exception):
            raise self.result
        return self.result  # type: ignore[return-value]


@pytest.mark.parametrize(
    ("result", "why"),
    [
        (Update([np.full(2, np.nan), np.zeros((1, 2))]), "not finite"),
        (Update([np.zeros(3), np.zeros((1, 2))]), "wrong shape"),
    ],
)
def test_a_learner_without_a_usable_update_is_left_out_and_gets_the_model(result: object, why: str) -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number, graph=complete()) for number in (1, 2)}
        learners["bad"] = Gossip(Bad(result), start(), rounds=40, graph=complete())
        await host(sim, learners)
        assert place(await learners["bad"].finished()) == pytest.approx(1.5, abs=0.1)
        assert {done.left_out["bad"] async for done in learners["bad"].progress()} == {why}

    Simulation(seed=4).run(scenario)


@pytest.mark.parametrize("result", [None, [np.zeros(2)], ValueError("no data")])
def test_a_learner_that_can_not_train_gives_up_and_says_why(result: object) -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number) for number in (1, 2)}
        learners["bad"] = Gossip(Bad(result), start(), rounds=40)
        await host(sim, learners)
        with pytest.raises(AgentStopped, match=r"Bad\.fit: .*3 times in a row"):
            await learners["bad"].finished()
        assert place(await learners["n1"].finished()) == pytest.approx(1.5, abs=0.1)
        assert sim.now() < 8.0

    Simulation(seed=5).run(scenario)


def test_trainings_do_not_mix() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"a{number}": gossip(number, name="a") for number in (1, 2)}
        learners |= {f"b{number}": gossip(number, name="b") for number in (7, 8)}
        other = Gossip(Drawn(5.0), [np.zeros(9)], rounds=40, name="a", enough=1)
        await host(sim, {**learners, "other": other})
        assert place(await learners["a1"].finished()) == pytest.approx(1.5, abs=0.1)
        assert place(await learners["b8"].finished()) == pytest.approx(7.5, abs=0.2)
        assert place(await other.finished()) == pytest.approx(5.0, abs=0.2)
        told = [entry for entry in sim.logs if "left out" in str(entry["event"])]
        assert sorted((entry["node"], entry["learner"]) for entry in told) == [
            ("a1", "other"),
            ("a2", "other"),
            ("other", "a1"),
            ("other", "a2"),
        ]

    Simulation(seed=6).run(scenario)


def test_finished_says_that_the_node_was_stopped() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number, rounds=1000) for number in (1, 2)}
        await host(sim, learners)
        waiting = asyncio.create_task(learners["n1"].finished())
        await sim.sleep(5.0)
        await sim.stop("n1")
        for call in (waiting, learners["n1"].finished()):
            with pytest.raises(Closed, match="stopped before the last round"):
                await call
        assert place(learners["n1"].weights) == pytest.approx(1.5, abs=0.2)

    Simulation(seed=7).run(scenario)


def test_a_learner_that_stays_alone_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(meeting, "WAIT_S", 60.0)

    async def scenario(sim: Simulation) -> None:
        learner = gossip(3.0, rounds=3)
        await sim.node("n", agents=[learner])
        with pytest.raises(TooFewReplies, match="1 of 2 learners joined"):
            await learner.finished()
        assert len([entry for entry in sim.logs if entry["event"] == "waits for other learners"]) == 1

    Simulation(seed=13).run(scenario)


def test_no_rounds_leave_the_first_model() -> None:
    async def scenario(sim: Simulation) -> None:
        learner = gossip(3.0, rounds=0)
        await host(sim, {"n": learner})
        assert place(await learner.finished()) == 0.0

    Simulation(seed=8).run(scenario)


def test_a_graph_that_is_never_connected_fails_the_run() -> None:
    async def scenario(sim: Simulation) -> None:
        graph = links({"n0": ["n1"], "n1": ["n0"], "n2": ["n3"], "n3": ["n2"]})
        learners = {f"n{number}": gossip(number, graph=graph) for number in range(4)}
        await host(sim, learners)
        for learner in learners.values():
            with pytest.raises(ConfigurationError, match="not connected in any round"):
                await learner.finished()
        told = [entry["node"] for entry in sim.logs if "not connected" in str(entry["event"])]
        assert sorted(told) == list(learners)

    Simulation(seed=9).run(scenario)


@pytest.mark.parametrize(
    "arguments", [{"rounds": -1}, {"rounds": 1.5}, {"rounds": 3, "enough": 0}, {"rounds": 3, "graph": "ring"}]
)
def test_false_arguments_are_refused(arguments: dict[str, object]) -> None:
    with pytest.raises(ConfigurationError):
        gossip(**arguments)  # type: ignore[arg-type]
    with pytest.raises(ConfigurationError, match="use a Learner"):
        Gossip(Drawn, start(), rounds=3)  # type: ignore[arg-type]
    with pytest.raises(ConfigurationError, match="not finite"):
        Gossip(Drawn(1.0), [np.full(2, np.inf)], rounds=3)


def test_a_restarted_agent_goes_on_from_the_others_model() -> None:
    class Brittle(Gossip):
        """Another failure than one of the training restarts it."""

        supervision = Supervision(on_failure="restart")

        @on(Fault, topic="fall")
        async def fall(self, fault: Fault, ctx: Context) -> None:
            raise RuntimeError("fell")

    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number, rounds=60) for number in (0, 1, 2)}
        learners["n2"] = brittle = Brittle(Drawn(2.0), start(), rounds=60)
        await host(sim, learners)
        waiting = asyncio.create_task(brittle.finished())
        await sim.sleep(3.0)
        asker = await sim.node("asker")
        await asker.publish(Fault(), topic="fall")
        assert place(await waiting) == pytest.approx(1.0, abs=0.15)
        assert [entry["error"] for entry in sim.logs if entry.get("behavior") == "fall"]
        first = await anext(brittle.progress())
        assert first.number > 20
        assert place(await learners["n0"].finished()) == pytest.approx(1.0, abs=0.15)

    Simulation(seed=10).run(scenario)


def test_learners_wait_while_the_broker_is_away() -> None:
    async def scenario(sim: Simulation) -> None:
        learners = {f"n{number}": gossip(number) for number in range(3)}
        await host(sim, learners)
        await sim.sleep(2.0)
        sim.crash("broker")
        await sim.sleep(20.0)
        rounds = [learner.weights for learner in learners.values()]
        await sim.restart("broker")
        assert [place(weights) for weights in rounds] == pytest.approx([0.8] * 3, abs=0.4)
        for learner in learners.values():
            assert place(await learner.finished()) == pytest.approx(1.0, abs=0.15)
        assert sim.now() < 30.0

    Simulation(seed=11).run(scenario)


@pytest.mark.slow
async def test_models_travel_that_are_larger_than_a_message_of_the_broker(url: str) -> None:
    first, second = (Gossip(Drawn(goal), [np.zeros(400_000)], rounds=3, graph=ring()) for goal in (1.0, 2.0))
    nodes = [Node(url, name=f"n{at}", agents=[Membership(local()), each]) for at, each in ((1, first), (2, second))]
    async with nodes[0], nodes[1]:
        for learner in (first, second):
            assert place(await learner.finished()) == pytest.approx(1.5 * (1 - 0.9**3))
            assert {done.counted async for done in learner.progress()} == {("n1", "n2")}
