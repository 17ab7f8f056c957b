"""A round of gossip learning waits for slow peers, but not for failed peers."""

import asyncio

import numpy as np
import pytest

from agentbus.errors import AgentStopped
from agentbus.learning.gossiping import Gossip, _peer_progress, complete, ring
from agentbus.learning.gossiping._round_loop import RoundLoop
from agentbus.membership import Membership
from agentbus.testing import Simulation

from .fleet import Drawn, gossip, place, start


async def hosted(sim, peers):
    for number, peer in enumerate(peers):
        await sim.node(f"n{number}", agents=[Membership(), peer])
    return peers


async def fleet(sim, times_s, rounds=3, graph=complete):
    settings = {"rounds": rounds, "graph": graph(), "enough": len(times_s)}
    return await hosted(sim, [gossip(goal, takes_s=each, **settings) for goal, each in enumerate(times_s)])


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("times_s", "graph"),
    [
        ([0.1, 3], complete),
        ([0.1, 0.1, 3, 3], complete),
        ([0.1, 2, 2, 4], complete),
        ([0.1, 0.1, 3, 3, 3], ring),  # Each fast learner has a fast majority in its own neighbourhood.
    ],
)
def test_fast_learners_wait_for_the_others(times_s, graph):
    async def scenario(sim):
        peers = await fleet(sim, times_s, graph=graph)
        models = [place(await peer.finished()) for peer in peers]
        assert sum(models) / len(models) == pytest.approx((len(peers) - 1) / 2 * (1 - 0.9**3))
        for peer in peers:
            assert [done.left_out async for done in peer.progress()] == [{}] * 3

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("times_s", "graph"), [([0.1, 0.1, 0.1, 0.1, 1.5], complete), ([0.1, 0.1, 0.1, 0.1, 0.1, 1.5], ring)]
)
def test_slow_minority_counts_as_much_as_the_others(times_s, graph):
    async def scenario(sim):
        peers = await fleet(sim, times_s, rounds=6, graph=graph)
        models = [place(await peer.finished()) for peer in peers]
        assert sum(models) / len(models) == pytest.approx((len(peers) - 1) / 2 * (1 - 0.9**6))

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("crashes", "counted"), [(False, [2, 2, 2]), (True, [2, 1, 1])])
def test_peer_whose_heartbeats_wait_behind_a_large_model_is_awaited_while_it_is_connected(crashes, counted):
    async def scenario(sim):
        peers = [Gossip(Drawn(goal, takes_s=1.0), [np.zeros(120_000)], rounds=3) for goal in range(2)]
        first, _ = await hosted(sim, peers)
        found = []
        async for done in first.progress():
            found.append(len(done.counted))
            if done.number == 1 and crashes:
                sim.crash("n1")
            elif done.number == 1:
                sim.freeze("n1")
                await sim.sleep(10)  # Membership gives the peer up after about six seconds.
                sim.thaw("n1")
        assert found == counted
        assert sim.now() < (11 if crashes else 20)

    Simulation(seed=1).run(scenario)


def test_peer_that_confirms_its_long_training_is_awaited(monkeypatch):
    monkeypatch.setattr(_peer_progress, "UNCONFIRMED_S", 2.0)

    async def scenario(sim):
        fast, _ = await fleet(sim, [0.1, 10], rounds=1)
        assert [done.counted async for done in fast.progress()] == [("n0", "n1")]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("after", "reported"), [(1, [["n1"]]), (5, [])])
def test_peer_that_drops_out_in_the_first_half_is_reported(after, reported):
    async def scenario(sim):
        survivor, _ = await fleet(sim, [0.1, 0.2], rounds=6)
        async for done in survivor.progress():
            if done.number == after:
                sim.crash("n1")
        assert [entry["learners"] for entry in sim.logs if "first half" in entry["event"]] == reported

    Simulation(seed=1).run(scenario)


def test_dead_majority_does_not_block_the_survivor():
    async def scenario(sim):
        survivor, *_ = await fleet(sim, [0.1, 500, 500])
        await sim.sleep(5)
        sim.crash("n1")
        sim.crash("n2")
        await asyncio.wait_for(survivor.finished(), 30)
        assert [entry["learners"] for entry in sim.logs if "never counted" in entry["event"]] == [["n1", "n2"]]

    Simulation(seed=1).run(scenario)


def test_peer_that_has_given_up_does_not_block_the_other():
    async def scenario(sim):
        good, bad = await hosted(sim, [gossip(1, rounds=6), Gossip(Drawn("no number"), start(), rounds=6)])
        with pytest.raises(AgentStopped):
            await bad.finished()
        assert place(await asyncio.wait_for(good.finished(), 10)) > 0.3

    Simulation(seed=1).run(scenario)


def test_lost_shares_do_not_make_two_peers_wait_for_each_other(monkeypatch):
    def lose_round_two(loop, message, ctx):
        if message.round != 2 or not message.model:
            hear(loop, message, ctx)

    hear = RoundLoop.hear
    monkeypatch.setattr(RoundLoop, "hear", lose_round_two)

    async def scenario(sim):
        first, _ = await fleet(sim, [0.1, 0.1])
        async with asyncio.timeout(10):
            assert [len(done.counted) async for done in first.progress()] == [2, 1, 2]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("names", "reported"), [("aab", {"a"}), ("abc", set())])
def test_peers_with_one_name_are_reported(names, reported):
    async def scenario(sim):
        sim.link(duplicate=0.5)
        for number, name in enumerate(names):
            await sim.node(f"n{number}", agents={"members": Membership(), name: gossip(rounds=2)})
        await sim.sleep(3)
        assert {entry["learner"] for entry in sim.logs if "Several learners" in entry["event"]} == reported

    Simulation(seed=1).run(scenario)
