"""Gossip separates experiments, and respects the names and kinds of arrays."""

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning import Gossip, Update, links, masks
from agentbus.learning._weight_layout import NamedWeights
from agentbus.learning.gossiping import _frozen_weight_sync
from agentbus.learning.gossiping._round_loop import ShareSender
from agentbus.testing import Simulation

from .fleet import Drawn, gossip, host, place, start


def model(body=1.0, size=1000, frozen=("body",)):
    arrays = {"body": np.full(size, body, "f4"), "head": np.zeros(2, "f4"), "spread": np.ones(2, "f4")}
    return NamedWeights(arrays, statistics=["spread"], frozen=frozen)


class Tunes:
    """Moves the head towards 1, and measures a spread. From round `unfreeze` on, it also trains the body."""

    federation = "tunes"

    def __init__(self, unfreeze=10**9, takes_s=0.05):
        self.unfreeze, self.takes_s = unfreeze, takes_s
        self.bodies, self.spreads = set(), []

    def fit(self, weights, plan):
        body, head, spread = weights
        self.bodies.add(float(body[-1]))
        self.spreads.append(float(spread.min()))
        if plan.number >= self.unfreeze:
            body += 0.5 * (3.0 - body)
        return Update([body, head + 0.5 * (1.0 - head), np.full(2, 0.01)])


def warned(sim, text):
    return sorted(entry["node"] for entry in sim.logs if text in str(entry["event"]))


@pytest.fixture
def sizes(monkeypatch):
    """The bytes of each model that is sent."""
    found, send = [], ShareSender.send

    def spy(self, message, to, ctx):
        found.append(len(message.model))
        send(self, message, to, ctx)

    monkeypatch.setattr(ShareSender, "send", spy)
    return found


@pytest.mark.slow
def test_frozen_arrays_do_not_travel_and_do_not_count_towards_the_limit(sizes):
    async def scenario(sim):
        peers = {name: Gossip(Tunes(), model(size=17_000_000), rounds=2) for name in "ab"}
        await host(sim, peers)
        weights = await peers["a"].finished()
        assert weights.names == ("body", "head", "spread")
        assert (weights[0] == 1).all()
        assert weights[1] == pytest.approx(0.75)

    Simulation(seed=1).run(scenario)
    assert max(sizes) == 16


@pytest.mark.slow
def test_peer_with_other_frozen_arrays_fetches_them_once(sizes, monkeypatch):
    monkeypatch.setattr(_frozen_weight_sync, "CHUNK", 1024)

    async def scenario(sim):
        learners = {name: Tunes() for name in ("a", "b", "c", "0-late")}
        peers = {name: Gossip(learners[name], model(body), rounds=60) for name, body in [("a", 7), ("b", 1), ("c", 1)]}
        await host(sim, peers)
        await sim.sleep(2.5)
        late = Gossip(learners["0-late"], model(8), rounds=60)
        await host(sim, {"0-late": late})
        for peer in (*peers.values(), late):
            assert ((await peer.finished())[0] == 1).all()
        assert [learner.bodies for learner in learners.values()] == [{1.0}] * 4
        assert warned(sim, "frozen arrays differ") == ["0-late", "a"]
        assert not warned(sim, "left out")

    Simulation(seed=2).run(scenario)
    assert max(sizes) == 16


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(5))
def test_frozen_array_that_one_peer_changes_is_trained_by_all(seed):
    async def scenario(sim):
        sim.link(delay_s=(0.0, 0.05))
        learners = [Tunes(unfreeze=5), Tunes(takes_s=0.02), Tunes(takes_s=0.3), Tunes()]
        peers = {f"n{at}": Gossip(learner, model(), rounds=60) for at, learner in enumerate(learners)}
        await host(sim, peers)
        for peer in peers.values():
            weights = await peer.finished()
            assert weights.kinds[0] == "trained"
            assert weights[0] == pytest.approx(3.0, abs=0.05)
        assert not warned(sim, "left out")

    Simulation(seed=seed).run(scenario)


def test_array_that_only_some_peers_freeze_is_trained():
    async def scenario(sim):
        peers = {"a": Gossip(Tunes(), model(), rounds=30), "b": Gossip(Tunes(1), model(frozen=()), rounds=30)}
        await host(sim, peers)
        assert (await peers["a"].finished())[0] == pytest.approx(3.0, abs=0.01)

    Simulation(seed=3).run(scenario)


@pytest.mark.slow
def test_statistics_are_not_extrapolated_in_an_uneven_graph():
    async def scenario(sim):
        graph = links({"a": ["b", "c", "d"], "b": ["c"], "c": ["d"], "d": ["a", "c"]})
        learners = {name: Tunes(takes_s=2.0 if name == "d" else 0.05) for name in "abcd"}
        peers = {name: Gossip(learner, model(), rounds=40, graph=graph) for name, learner in learners.items()}
        await host(sim, peers)
        for peer in peers.values():
            await peer.finished()
        assert min(min(learner.spreads) for learner in learners.values()) == pytest.approx(0.01)

    Simulation(seed=5).run(scenario)


def test_plain_start_takes_the_kinds_of_the_learner():
    learner = Tunes()
    learner.local_weights = model
    assert Gossip(learner, list(model()), rounds=1).weights.kinds == model().kinds


def test_arrays_that_fit_returns_are_matched_by_name():
    class Reversed(Tunes):
        def fit(self, weights, plan):
            return Update(NamedWeights({"spread": np.full(2, 4.0), "head": np.full(2, 2.0), "body": weights[0]}))

    async def scenario(sim):
        peer = Gossip(Reversed(), model(), rounds=1, enough=1)
        await host(sim, {"a": peer})
        assert [each[0] for each in await peer.finished()] == [1, 2, 4]

    Simulation(seed=6).run(scenario)


def test_peer_with_arrays_in_another_order_is_refused():
    async def scenario(sim):
        starts = {"a": {"x": np.zeros(2), "y": np.zeros(2)}, "b": {"y": np.zeros(2), "x": np.zeros(2)}}
        peers = {name: Gossip(Drawn(1.0), NamedWeights(arrays), rounds=5) for name, arrays in starts.items()}
        await host(sim, peers)
        with pytest.raises(ConfigurationError, match=r"'b'.*arrays are in another order"):
            await peers["a"].finished()

    Simulation(seed=7).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("after_s", [2.0, 20.0], ids=["running", "finished"])
def test_new_experiment_does_not_take_over_the_model_of_an_old_one(after_s):
    async def scenario(sim):
        old = {name: gossip(100.0, rounds=60, rate=1.0) for name in "abc"}
        await host(sim, old)
        await sim.sleep(after_s)
        await sim.stop("b")
        await sim.stop("c")
        new = {name: gossip(1.0, rounds=60, rate=0.1) for name in "de"}
        await host(sim, new)
        assert place(await new["d"].finished()) == pytest.approx(1.0, abs=0.01)
        assert place(await old["a"].finished()) == pytest.approx(100.0, abs=1.0)
        assert {"d", "e"} <= set(warned(sim, "its plan differs in rate"))

    Simulation(seed=8).run(scenario)


@pytest.mark.slow
def test_lone_peer_with_another_plan_gets_an_error_that_names_the_difference():
    async def scenario(sim):
        await host(sim, {name: gossip(rate=1.0, decay=np.ones(2), loss=abs) for name in "ab"})
        await sim.sleep(5.0)
        other = gossip(rate=0.1, decay=np.ones(2), loss=abs)
        await host(sim, {"c": other})
        with pytest.raises(ConfigurationError, match=r"plan differs in rate\. Run the same program"):
            await other.finished()
        assert sim.now() < 20.0

    Simulation(seed=9).run(scenario)


def test_peers_that_start_together_may_differ_in_plans_and_start_values():
    async def scenario(sim):
        peers = {
            "a": gossip(1.0, epochs=1),
            "b": Gossip(Drawn(3.0), [each + 1 for each in start()], rounds=40, epochs=5),
        }
        await host(sim, peers)
        assert place(await peers["a"].finished()) == pytest.approx(2.0, abs=0.05)
        assert warned(sim, "another plan") == warned(sim, "other start weights") == ["a", "b"]
        late = gossip(9.0, epochs=5)
        await host(sim, {"late": late})
        assert place(await late.finished()) == pytest.approx(2.0, abs=0.05)

    Simulation(seed=10).run(scenario)


def test_sleeping_peer_holds_up_at_most_two_rounds():
    async def scenario(sim):
        peers = {name: gossip(rounds=60) for name in "abc"}
        await host(sim, peers)
        ends = []
        async for done in peers["a"].progress():
            ends.append(sim.now())
            if done.number == 5:
                sim.freeze("c")
        assert len(ends) == 60
        assert np.count_nonzero(np.diff(ends) > 0.5) <= 2

    Simulation(seed=11).run(scenario)


def test_learner_that_requires_privacy_is_refused():
    learner = Drawn(1.0)
    learner.requires = masks(threshold=3)
    with pytest.raises(ConfigurationError, match=r"Drawn requires privacy.*Use a Federation"):
        Gossip(learner, start(), rounds=1)
