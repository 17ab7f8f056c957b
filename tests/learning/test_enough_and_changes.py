"""`enough` is the fewest updates of a round, and changes to `Federation.weights` reach the learners."""

import numpy as np
import pytest

from agentbus.errors import ConfigurationError, TooFewReplies
from agentbus.learning import Federation, NamedWeights, Update, masks, median, multi_krum, noise
from agentbus.learning._weight_transfer import PIECE

from .toys import Adds, Judges, simulate


class FailsOnce(Adds):
    def fit(self, weights, plan):
        if plan.number == 2 and self.odd != "has failed":
            self.odd = "has failed"
            raise MemoryError
        return super().fit(weights, plan)


def train(learners, **options):
    async def work(sim, node):
        federation = Federation(node, [np.zeros(1)], name="toys", **options)
        return [len(done.counted) async for done in federation.rounds(3)], federation.weights[0][0]

    return simulate({f"site{number}": each for number, each in enumerate(learners)}, work)


@pytest.mark.parametrize("options", [{"rule": median()}, {"privacy": masks(threshold=3)}, {"grace_s": 0}])
def test_a_round_with_fewer_than_enough_updates_is_repeated(options):
    counted, weight = train([Adds(1), Adds(1), Adds(1), FailsOnce(1), FailsOnce(1)], enough=5, **options)
    assert (counted, weight) == ([5, 5, 5], pytest.approx(3, abs=0.01))


def test_a_run_that_cannot_get_enough_updates_ends():
    with pytest.raises(TooFewReplies, match=r"enough=3 updates are needed, but only 2 could be used: site2: .*no data"):
        train([Adds(1), Adds(1), Adds(1, "raise")], enough=3, deadline_s=5)


@pytest.mark.parametrize("options", [{}, {"privacy": masks(threshold=2)}])
def test_the_deadline_of_the_last_attempt_does_not_hide_the_cause(options):
    async def work(sim, node):
        async for _ in Federation(node, [np.zeros(1)], name="toys", enough=3, deadline_s=3, **options).rounds(1):
            pass

    with pytest.raises(TooFewReplies, match=r"only 2 could be used: c: .*no data") as raised:
        simulate({"a": Adds(1), "b": Adds(1), "c": Adds(1, "raise")}, work)
    assert "late" not in str(raised.value)


def test_at_least_enough_learners_are_drawn():
    assert train([Adds(1) for _ in range(6)], enough=4, sample=0.2) == ([4, 4, 4], 3)


def test_updates_that_the_rule_leaves_out_count_towards_enough():
    assert train([Adds(1) for _ in range(5)], enough=5, rule=multi_krum(1))[1] == 3


def test_with_noise_enough_only_starts_a_round():
    assert train([Adds(1), Adds(1), FailsOnce(1)], enough=3, privacy=noise(sigma=1, seed=1))[0] == [3, 2, 3]


@pytest.mark.sampled
@pytest.mark.parametrize("kind", [Adds, Judges])
@pytest.mark.parametrize("model", ["small", "large", "frozen"])
@pytest.mark.parametrize("in_place", [True, False])
def test_a_change_to_the_weights_reaches_all_learners(kind, model, in_place):
    class Site(kind):
        def fit(self, weights, plan):
            self.seen.append([float(each[0]) for each in weights])
            return Update([weights[0] + 1, weights[1]], samples=1)

    start = [np.zeros(PIECE // 7 if model == "large" else 2), np.zeros(2)]
    if model == "frozen":
        start = NamedWeights({"head": start[0], "base": start[1]}, frozen=["base"])

    async def work(sim, node):
        federation = Federation(node, start, name="toys")
        for _ in range(2):
            async for done in federation.rounds(3):
                if done.number != 2 and not in_place:
                    federation.weights[0] = np.zeros(len(start[0]), int)
                    federation.weights[1] = federation.weights[1] + 10
                elif done.number != 2:
                    federation.weights[0][0] = 0
                    federation.weights[1][0] += 10

    sites = {"a": Site(1), "b": Site(1)}
    simulate(sites, work)
    assert sites["a"].seen == sites["b"].seen == [[0, 0], [0, 10], [1, 10], [0, 20], [0, 30], [1, 30]]


@pytest.mark.parametrize("items", [[np.zeros(5)], [np.zeros(1), np.zeros(1)], [], ["text"]], ids=str)
def test_a_list_of_weights_that_no_longer_fits_stops_the_run(items):
    async def work(sim, node):
        federation = Federation(node, [np.zeros(1)], name="toys")
        rounds = federation.rounds(2)
        await anext(rounds)
        federation.weights[:] = items
        with pytest.raises(ConfigurationError, match="no longer matches"):
            await anext(rounds)
        return [done.number async for done in federation.rounds(2)], federation.weights[0].tolist()

    assert simulate({"a": Judges(1)}, work) == ([2], [2])
