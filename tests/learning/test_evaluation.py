"""Evaluations: each learner's outcome, its weight in the means, and evaluation without training."""

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning import Evaluation, Federation, homomorphic, masks
from agentbus.learning.adapters import TorchLearner

from .toys import Adds, Judges, numbers, simulate

START = [np.zeros(3)]


class Reports(Adds):
    """Trains on `number` samples, and returns or raises a fixed result."""

    def __init__(self, number, result):
        super().__init__(number)
        self.result = result

    def evaluate(self, weights, plan):
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


def first_round(learners, logged=None, **options):
    async def work(_, node):
        return [done async for done in Federation(node, START, name="toys", **options).rounds(1)]

    return simulate(learners, work, logged=logged)[0]


@pytest.mark.parametrize("privacy", [None, masks(2), homomorphic()], ids=["open", "masks", "homomorphic"])
def test_evaluations_have_each_outcome_and_the_mean_is_by_samples(privacy):
    learners = {
        "a": Reports(1, {"loss": 1.0}),
        "b": Reports(3, {"loss": 5.0}),
        "c": Reports(9, FileNotFoundError("tests.csv")),
        "d": Adds(1),
    }
    logged = []
    done = first_round(learners, logged, privacy=privacy)
    assert done.evaluation == {"loss": 4.0}
    assert done.evaluations == {
        "a": Evaluation("counted", {"loss": 1.0}, 1),
        "b": Evaluation("counted", {"loss": 5.0}, 3),
        "c": Evaluation("refused", detail="FileNotFoundError: tests.csv"),
    }
    assert "a learner is missing from the evaluation" in logged


def test_key_samples_is_the_weight_and_no_metric():
    done = first_round(
        {
            "a": Reports(100, {"loss": 1.0, "samples": 1}),
            "b": Reports(3, {"loss": 5.0}),
            "empty": Reports(100, {"loss": float("nan"), "samples": 0}),
            "wrong": Reports(100, {"loss": 9.0, "samples": -1}),
        }
    )
    assert done.evaluation == {"loss": 4.0}
    assert done.evaluations["wrong"].outcome == "refused"


def test_learner_that_has_not_trained_counts_like_the_mean_of_the_others():
    done = first_round({name: Reports(1000, {"loss": float(name == "a")}) for name in "abcd"}, sample=0.25)
    assert [each.samples for each in done.evaluations.values()] == [1000] * 4
    assert done.evaluation == {"loss": 0.25}


def test_evaluate_does_not_train_and_works_before_during_and_after_a_run():
    learner = Judges(1)

    async def work(_, node):
        federation = Federation(node, START, name="toys")
        found = [await federation.evaluate()]
        assert learner.seen == []
        found += [await federation.evaluate() async for _ in federation.rounds(2)]
        return [*found, await federation.evaluate()]

    found = simulate({"a": learner}, work)
    assert found == [{"first": 0.0}, {"first": 1.0}, {"first": 2.0}, {"first": 2.0}]
    assert found[1].evaluation == {"first": 1.0}
    assert found[1].evaluations == {"a": Evaluation("counted", {"first": 1.0}, 1)}
    assert len(learner.seen) == 2


def test_evaluate_has_its_own_plan_or_the_last_one():
    class Echoes(Adds):
        def evaluate(self, weights, plan):
            return {"batch": plan["batch"]}

    async def work(_, node):
        federation = Federation(node, START, name="toys")
        await numbers(federation, 1, batch=8)
        return await federation.evaluate(), await federation.evaluate(batch=64)

    assert simulate({"a": Echoes(1)}, work) == ({"batch": 8}, {"batch": 64})


@pytest.mark.parametrize("learner", [Adds(1), TorchLearner(None, print, samples=1, federation="toys")])
def test_evaluate_without_an_evaluating_learner_is_an_error(learner):
    async def work(_, node):
        with pytest.raises(ConfigurationError, match="can evaluate"):
            await Federation(node, START, name="toys").evaluate()

    simulate({"a": learner}, work)
