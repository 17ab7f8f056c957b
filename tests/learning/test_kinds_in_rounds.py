"""Names and kinds in the rounds: frozen arrays stay put, statistics stay local under noise, and names are matched."""

import numpy as np
import pytest

from agentbus import Node
from agentbus.errors import ConfigurationError
from agentbus.learning import (
    Federation,
    Gossip,
    NamedWeights,
    Update,
    clipped,
    eight_bit,
    homomorphic,
    masks,
    momentum,
    noise,
    top_k,
)
from bench._harness.broker import nats_server
from bench.learning.traffic_meter import metered

from .toys import Adds, interrupt, numbers, simulate

OPTIONS = {
    "open": {},
    "clipped": {"rule": clipped(10.0)},
    "top_k": {"compress": top_k(1.0)},
    "eight_bit": {"compress": eight_bit()},
    "momentum": {"server": momentum(0.0)},
    "masks": {"privacy": masks(2)},
    "homomorphic": {"privacy": homomorphic()},
    "noise": {"privacy": noise(0.0, clip=10.0)},
    "masks and noise": {"privacy": [masks(2), noise(0.0, clip=10.0)]},
}
each_option = pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)


def model(base=1.0, size=4):
    arrays = {"base": np.full(size, base, "f4"), "head": np.zeros(4, "f4"), "var": np.ones(4, "f4")}
    return NamedWeights(arrays | {"batches": np.zeros((), "i8")}, frozen=["base"], statistics=["var"])


class Tunes(Adds):
    """Adds the frozen array to the head, and measures a variance of `number`."""

    def __init__(self, number=1, thaws_in=0):
        super().__init__(number)
        self.thaws_in = thaws_in

    def fit(self, weights, plan):
        self.seen.append(plan.number)
        base, head, var, batches = weights
        thawed = base + 1 if 0 < self.thaws_in <= plan.number else base
        return Update([thawed, head + base[:4], np.full_like(var, self.number), batches + 50])

    def evaluate(self, weights, plan):
        return {"var": weights[2][0], "batches": weights[3]}


class Owns(Tunes):
    def __init__(self, own, number=1):
        super().__init__(number)
        self.own = own

    def local_weights(self):
        return self.own


def train(learners, count=3, start=None, logged=None, **options):
    async def work(_, node):
        federation = Federation(node, start or model(), name="toys", **options)
        return [done async for done in federation.rounds(count)], federation.weights

    return simulate(learners, work, logged=logged)


@each_option
def test_each_kind_is_treated_as_its_kind(options):
    rounds, weights = train({"a": Tunes(2), "b": Owns(model(), 4)}, **options)
    assert (weights.names, weights.kinds) == (model().names, model().kinds)
    assert weights[0].tolist() == [1.0] * 4
    assert weights[1] == pytest.approx(np.full(4, 3.0))
    own = [each.metrics["var"] for each in rounds[-1].evaluations.values()]
    if "noise" in repr(options).lower():
        assert (weights[2][0], weights[3], own) == (1.0, 0, [2.0, 4.0])
    else:
        assert (weights[2][0], weights[3], own) == (pytest.approx(3.0), 150, pytest.approx([3.0, 3.0]))
    assert rounds[-1].evaluation["batches"] == 150


@pytest.mark.parametrize("privacy", [masks(2), homomorphic()], ids=["masks", "homomorphic"])
def test_large_variance_does_not_round_off_a_hidden_update(privacy):
    _, weights = train({"a": Tunes(10**9), "b": Tunes(10**9)}, 1, model(base=1e-3), privacy=privacy)
    assert weights[1] == pytest.approx(np.full(4, 1e-3))


@each_option
def test_frozen_array_that_fit_changes_is_trained_from_then_on(options):
    learners = {"a": Tunes(thaws_in=2), "b": Tunes()}
    rounds, weights = train(learners, **options)
    assert [done.counted for done in rounds] == [("a", "b")] * 3
    assert weights.kinds[0] == "trained"
    assert weights[0] == pytest.approx(np.full(4, 2.0), rel=0.01)
    assert learners["a"].seen == learners["b"].seen == [1, 2, 3]


def test_learner_with_other_frozen_arrays_gets_them_once_with_a_warning():
    logged = []
    _, weights = train({"a": Owns(model()), "b": Owns(model(base=9.0))}, logged=logged)
    assert weights[1].tolist() == [3.0] * 4
    assert sum("the frozen arrays of a learner differ" in each for each in logged) == 1


@pytest.mark.parametrize("size", [50_000, 400_000])
async def test_frozen_arrays_do_not_travel_and_are_saved_once(size, url, monkeypatch):
    async with Node(url, agents={"a": Owns(model(size=size)), "b": Tunes()}) as site, Node(url) as node:
        sent = []
        for each in (site, node):

            def count(subject, body, *more, send=each.transport.send, **named):
                sent.append(len(body))
                send(subject, body, *more, **named)

            monkeypatch.setattr(each.transport, "send", count)
        async for done in Federation(node, model(size=size), name="toys", enough=2).rounds(4):
            assert done.counted == ("a", "b")
            if done.number == 1:
                sent.clear()
        assert sum(sent) < 20_000


def adapter(size, seed):
    """A new LoRA adapter: one matrix is random, and the other one holds zeros."""
    down = np.random.default_rng(seed).random(size, "f4")
    return NamedWeights({"base": np.ones(4, "f4"), "down": down, "up": np.zeros(size, "f4")}, frozen=["base"])


class Adapts(Owns):
    """Trains the arrays of `local_weights` in place."""

    def fit(self, weights, plan):
        for own, given in zip(self.own[1:], weights[1:], strict=True):
            own[:] = given + 1
        return Update(self.own)

    def evaluate(self, weights, plan):
        return {"up": weights[2][0]}


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("size", [20_000, 400_000])
@pytest.mark.parametrize(("seed", "limit"), [(0, 2.2), (1, 2.7)], ids=["equal start", "other start"])
async def test_first_round_of_a_call_moves_less_than_three_times_the_trained_bytes(size, seed, limit):
    learners = {"a": Adapts(adapter(size, seed))}
    async with nats_server() as url, metered(url) as meter, Node(meter.url, agents=learners), Node(url) as node:
        federation = Federation(node, adapter(size, 0), name="toys", enough=1)
        for call in (1, 2):
            before = meter.total
            (done,) = [done async for done in federation.rounds(1)]
            assert done.evaluation["up"] == call
            assert 2 < (meter.total - before) / (8 * size) < limit
    assert federation.weights[1] == pytest.approx(adapter(size, 0)[1] + 2)


@pytest.mark.parametrize("options", [{}, {"compress": top_k(1.0)}, {"privacy": noise(0.0, clip=10.0)}])
def test_learner_that_trains_its_equal_start_in_place_delivers_its_change(options):
    _, weights = train({"a": Adapts(adapter(4, 0))}, 1, adapter(4, 0), **options)
    assert weights[2] == pytest.approx(np.ones(4))


@pytest.mark.parametrize("create", [Federation, lambda _, start: Gossip(Tunes(), start, rounds=1)])
def test_start_with_an_infinite_buffer_is_refused_by_name(create):
    start = NamedWeights({"head": np.zeros(2), "mask": np.array([0.0, -np.inf])}, statistics=["mask"])
    with pytest.raises(ConfigurationError, match=r"in the array 'mask'.*persistent=False"):
        create(None, start)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("size", [4, 400_000])
async def test_saved_run_keeps_its_frozen_arrays_if_the_start_has_others(size, tmp_path):
    url = f"memory://{tmp_path.name}"
    async with Node(url, agents={"a": Tunes()}), Node(url) as node:
        await interrupt(Federation(node, model(size=size), name="toys", enough=1), 4, after=2)
        federation = Federation(node, model(base=9.0, size=size), name="toys", enough=1)
        assert await numbers(federation, 4) == [3, 4]
    assert (federation.weights[0][-1], federation.weights[1][0]) == (1.0, 4.0)


def test_restarted_learner_gets_the_frozen_arrays_again():
    async def work(sim, node):
        federation = Federation(node, model(), name="toys", enough=1)
        async for done in federation.rounds(3):
            if done.number == 1:
                sim.crash("a")
                await sim.restart("a")
        return federation.weights[1][0]

    assert simulate({"a": Tunes()}, work) == 3.0


def test_plain_start_takes_the_kinds_of_the_learners_models():
    _, weights = train({"a": Owns(model(), 0.05), "b": Owns(model(), 0.05)}, start=[*model()], server=momentum(0.9))
    assert weights.kinds == model().kinds
    assert weights[2][0] == pytest.approx(0.05)


def test_arrays_in_another_order_are_matched_by_name():
    class Reverses(Adds):
        def fit(self, weights, plan):
            return Update(NamedWeights({"v": weights[1] + 10, "u": weights[0] + 1}))

    class Renames(Adds):
        def fit(self, weights, plan):
            return Update(NamedWeights({"w": weights[1], "u": weights[0]}))

    start = NamedWeights({"u": np.zeros(2), "v": np.zeros(2)})
    (done,), weights = train({"a": Reverses(1), "b": Renames(1)}, 1, start)
    assert [each[0] for each in weights] == [1.0, 10.0]
    assert "another order" in done.details["b"]
