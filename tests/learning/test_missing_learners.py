"""Late learners are named, and neither quick nor lying learners decide the result of a robust rule."""

import asyncio
from math import isnan, nan

import numpy as np
import pytest

from agentbus.errors import TooFewReplies
from agentbus.learning import Federation, Update, clipped, masks, median, multi_krum, trimmed_mean
from agentbus.learning._aggregation_rules import Combined
from agentbus.learning._missing_learners import MissingLearners
from agentbus.learning._robust_metrics import medians

from .test_evaluation import START, Reports, first_round
from .toys import Adds, Judges, numbers, simulate

ROBUST = [median(), trimmed_mean(0.3), multi_krum(1), clipped(1.0)]


def unequal():
    return {"a": Judges(1), "b": Judges(1), "c": Judges(1), "slow": Judges(9, takes_s=4)}


@pytest.mark.parametrize(
    "options",
    [
        {"enough": 3, "grace_s": 1},
        {"deadline_s": 2},
        {"enough": 3, "privacy": masks(2), "grace_s": 1},
        {"enough": 3, "rule": median(), "grace_s": 1},
    ],
)
def test_late_learner_is_named_once_and_lowers_the_coverage(options):
    async def work(sim, node):
        rounds = [done async for done in Federation(node, START, name="toys", **options).rounds(3)]
        assert [done.coverage for done in rounds] == [0.75] * 3
        for consequence in ("the model may not reflect", "the evaluation omits"):
            assert [entry["learners"] for entry in sim.logs if consequence in entry["event"]] == [["slow"]]

    simulate(unequal(), work)


@pytest.mark.parametrize(("history", "warnings"), [("....L....", 0), ("......L.L.L.L", 1), ("LL......LLL", 2)])
def test_lateness_is_reported_when_it_is_frequent_and_again_after_a_recovery(history, warnings):
    logged = []
    missing = MissingLearners(lambda text, **_: logged.append(text))
    for each in history:
        missing.trained({"a": "late" if each == "L" else "counted"}, {})
    assert len(logged) == warnings


@pytest.mark.parametrize(
    "options", [{}, {"privacy": masks(2)}, {"grace_s": 60}, *({"rule": rule} for rule in ROBUST)], ids=str
)
def test_round_waits_for_all_learners_although_enough_have_answered(options):
    logged = []
    done = first_round(unequal(), logged, enough=2, **options)
    assert (done.left_out, done.coverage) == ({}, 1.0)
    assert not [text for text in logged if "late" in text]


def test_robust_round_ends_at_the_deadline():
    assert first_round(unequal(), enough=3, rule=median(), deadline_s=3).left_out == {"slow": "late"}


@pytest.mark.parametrize(("round_trip_s", "privacy"), [(0.3, masks(2)), (1.2, None)])
def test_first_round_includes_a_distant_learner(round_trip_s, privacy):
    async def work(sim, node):
        sim.uplink("c", delay_s=(round_trip_s, round_trip_s))
        federation = Federation(node, START, name="toys", enough=2, privacy=privacy)
        return [sorted(done.counted) async for done in federation.rounds(1)]

    assert simulate({name: Adds(1) for name in "abc"}, work) == [["a", "b", "c"]]


@pytest.mark.parametrize("round_trip_s", [0.6, 1.2])
def test_poisoners_do_not_win_by_answering_the_roll_call_first(round_trip_s):
    async def work(sim, node):
        for name in "abc":
            sim.uplink(name, delay_s=(round_trip_s, round_trip_s))
        federation = Federation(node, START, name="toys", enough=2, rule=median())
        return [federation.weights[0][0] async for _ in federation.rounds(1)]

    assert simulate({name: Adds(1 if name in "abc" else 1000) for name in "abcxy"}, work) == [1]


def test_long_grace_does_not_delay_the_repetition_of_a_round():
    async def work(sim, node):
        rounds = Federation(node, START, name="toys", enough=2, grace_s=600).rounds(2)
        await anext(rounds)
        await sim.stop("b")
        second = asyncio.ensure_future(anext(rounds))
        await sim.sleep(2)
        await sim.node("c", agents=[Adds(1)])
        assert (await second).counted == ("a", "c")
        await rounds.aclose()
        return sim.now()

    assert simulate({"a": Adds(1), "b": Adds(1)}, work) < 10


@pytest.mark.parametrize(("rule", "lie"), list(zip(ROBUST, [0.0, -np.inf, 1e300, nan], strict=True)), ids=str)
def test_liar_decides_neither_the_evaluation_nor_the_metrics_of_a_robust_rule(rule, lie):
    class Liar(Reports):
        def fit(self, weights, plan):
            return Update(weights, samples=10**6, metrics={"loss": lie})

    honest = {name: Reports(2, {"loss": 3.0}) for name in "abcd"}
    done = first_round(honest | {"liar": Liar(1, {"loss": lie})}, rule=rule)
    assert (done.evaluation, done.metrics) == ({"loss": 3.0}, {"loss": 0.5})


def test_medians_give_an_identity_one_vote_and_show_a_diverged_model():
    reports = {name: {"loss": 3.0 if name in "ab" else 0.0} for name in "abxyz"}
    assert medians(reports, dict.fromkeys("xyz", b"key")) == {"loss": 3.0}
    assert isnan(medians({"a": {"loss": nan}, "b": {"loss": nan}, "x": {"loss": 0.0}}, {})["loss"])


def test_nan_is_omitted_from_an_evaluation_and_its_learner_is_named():
    async def work(sim, node):
        found = await Federation(node, START, name="toys").evaluate()
        assert (found, found.coverage) == ({"auc": 0.8, "loss": 2.0}, 0.5)
        warnings = [(entry["learner"], entry["reason"]) for entry in sim.logs if "missing from" in entry["event"]]
        assert warnings == [("b", "evaluate returned NaN for auc")]

    simulate({"a": Reports(1, {"auc": 0.8, "loss": 1.0}), "b": Reports(1, {"auc": nan, "loss": 3.0})}, work)


def test_metric_that_is_nan_everywhere_stays_in_the_evaluation():
    assert isnan(first_round({"a": Reports(1, {"loss": nan})}).evaluation["loss"])


@pytest.mark.parametrize(
    ("result", "detail"),
    [
        ({}, "evaluate returned no value for auc, loss"),
        ({"loss": 1.0}, "evaluate returned no value for auc"),
        ({"auc": 0.8, "loss": 1.0, "own": 9.0}, ""),
        ({"samples": 0}, ""),
    ],
)
def test_learner_without_a_common_metric_lowers_the_coverage(result, detail):
    logged = []
    complete = {name: Reports(1, {"auc": 0.8, "loss": 1.0}) for name in "ab"}
    done = first_round(complete | {"c": Reports(97, result)}, logged)
    assert (done.evaluations["c"].detail, done.coverage) == (detail, 2 / 3 if detail else 1)
    assert ("a learner is missing from the evaluation" in logged) == bool(detail)


@pytest.mark.parametrize("privacy", [None, masks(2)], ids=["open", "masks"])
def test_learner_that_spoils_a_mean_is_named_once(privacy):
    class Diverges(Reports):
        def fit(self, weights, plan):
            return Update(weights, samples=1, metrics={"loss": nan})

    async def work(sim, node):
        await numbers(Federation(node, START, name="toys", privacy=privacy), 2)
        return [(entry["learner"], entry["method"]) for entry in sim.logs if "not finite" in entry["event"]]

    learners = {"a": Diverges(1, {"loss": 1.0}), "b": Reports(1, {"loss": np.inf})}
    assert simulate(learners, work) == [("a", "fit"), ("b", "evaluate")]


@pytest.mark.parametrize("between_calls", [False, True])
def test_learner_that_leaves_is_named_once_and_lowers_the_coverage_until_it_returns(between_calls):
    async def work(sim, node):
        federation = Federation(node, START, name="toys")
        async for done in federation.rounds(1 if between_calls else 4):
            if done.number == 1:
                await sim.stop("b")
            else:
                assert done.coverage == 0.5
        found = await federation.evaluate()
        assert (found.absent, found.coverage) == (("b",), 0.5)
        await sim.restart("b")
        assert (await federation.evaluate()).coverage == 1
        return [entry["learners"] for entry in sim.logs if "are offline" in entry["event"]]

    assert simulate({"a": Judges(1), "b": Judges(97)}, work) == [["b"]]


def test_learner_whose_training_fails_is_named_once():
    class Fails(Adds):
        def fit(self, weights, plan):
            raise FileNotFoundError("rows.csv")

    async def work(sim, node):
        await numbers(Federation(node, START, name="toys", rule=multi_krum(1)), 2)
        return [(entry["learner"], entry["reason"]) for entry in sim.logs if "from the round" in entry["event"]]

    assert simulate({name: Adds(1) for name in "abcde"} | {"x": Fails(1)}, work) == [
        ("x", "FileNotFoundError: rows.csv")
    ]


def test_evaluation_without_samples_covers_nobody():
    assert first_round({"a": Reports(1, {"loss": 1.0, "samples": 0})}).coverage == 0


def mostly(odd="", takes_s=0.01):
    return {"a": Adds(1), "b": Adds(1), **{name: Adds(9, odd, takes_s) for name in "cde"}}


@pytest.mark.parametrize(
    ("learners", "options"),
    [
        ({"odd": "raise"}, {}),
        ({"odd": "nan"}, {"rule": median()}),
        ({"odd": "raise"}, {"sample": 0.2}),
        ({"odd": "raise"}, {"privacy": masks(2)}),
        ({"takes_s": 30}, {"deadline_s": 10}),
    ],
)
def test_run_fails_if_most_learners_give_no_update(learners, options):
    async def work(sim, node):
        with pytest.raises(TooFewReplies, match=r"3 of 5 learners gave no update.*c: .*enough="):
            await numbers(Federation(node, START, name="toys", **options), 20)

    simulate(mostly(**learners), work)


@pytest.mark.parametrize(("deadline_s", "takes_s"), [(0.3, 0.5), (1.2, 2), (2, 30)])
def test_first_round_fails_if_most_learners_miss_a_deadline_that_is_shorter_than_a_roll_call(deadline_s, takes_s):
    async def work(sim, node):
        with pytest.raises(TooFewReplies, match="3 of 5 learners gave no update"):
            await numbers(Federation(node, START, name="toys", deadline_s=deadline_s), 1)

    simulate(mostly(takes_s=takes_s), work)


@pytest.mark.parametrize(
    ("learners", "options"),
    [({"odd": "raise"}, {"enough": 2}), ({"takes_s": 30}, {"grace_s": 1, "deadline_s": 10})],
)
def test_program_may_ask_for_a_model_from_a_minority(learners, options):
    async def work(sim, node):
        assert await numbers(Federation(node, START, name="toys", **options), 2) == [1, 2]

    simulate(mostly(**learners), work)


def test_updates_that_the_rule_excludes_are_no_failures():
    def first_only(updates, samples, at):
        return Combined(updates[0], dict.fromkeys(range(1, len(updates)), "not the first"))

    first_only.single = True

    async def work(sim, node):
        assert await numbers(Federation(node, START, name="toys", rule=first_only), 2) == [1, 2]

    simulate(mostly(), work)
