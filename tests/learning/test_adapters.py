"""Models of scikit-learn learn in a federation."""

import subprocess
import sys

import numpy as np
import pytest
from scipy.sparse import csr_array
from sklearn.linear_model import LogisticRegression, LogisticRegressionCV, Perceptron, SGDClassifier, SGDRegressor
from sklearn.naive_bayes import GaussianNB
from sklearn.neural_network import MLPClassifier, MLPRegressor

from agentbus.errors import ConfigurationError
from agentbus.learning import Federation, Plan
from agentbus.learning.adapters import SklearnLearner, get_weights, prepared, set_weights
from agentbus.testing import Simulation

CENTRES = np.array([[4.0, 0.0], [-4.0, 0.0], [0.0, 4.0], [0.0, -4.0]])
LABELS = np.array(["east", "west", "north", "south"])


def places(count, labels):
    """Points around the centres of some labels."""
    which = np.tile(labels, count)
    return CENTRES[which] + np.random.default_rng(count).normal(size=(len(which), 2)) / 2, LABELS[which]


def federated(learners, start, rounds, **plan):
    async def scenario(sim):
        for number, learner in enumerate(learners):
            await sim.node(f"c{number}", agents=[learner])
        federation = Federation(await sim.node("coordinator"), start)
        return [done async for done in federation.rounds(rounds, **plan)], federation.weights

    return Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "model",
    [
        SGDClassifier(random_state=1),
        SGDClassifier(random_state=1, penalty=None, learning_rate="pa1", eta0=1.0),  # passive aggressive
        Perceptron(random_state=1),
        LogisticRegression(),
        LogisticRegression(solver="saga", class_weight="balanced", random_state=1),
        MLPClassifier((8,), random_state=1, solver="sgd", learning_rate_init=0.1),
    ],
    ids=["sgd", "passive-aggressive", "perceptron", "logistic", "logistic-balanced", "layers"],
)
def test_classifiers_learn_labels_that_only_others_have(model):
    parts = [places(20, [0, 1]), places(21, [2]), places(22, [3, 0])]
    learners = [SklearnLearner(model, x, y, classes=LABELS, test=places(30, [0, 1, 2, 3])) for x, y in parts]
    trained = prepared(model, features=2, classes=LABELS)
    rounds, weights = federated(learners, get_weights(trained), 20, epochs=5)
    assert {done.counted for done in rounds} == {("c0", "c1", "c2")}
    assert rounds[-1].evaluation["accuracy"] > 0.95
    set_weights(trained, weights)
    x, y = places(50, [0, 1, 2, 3])
    assert trained.score(x, y) > 0.95


@pytest.mark.slow
@pytest.mark.parametrize(
    "model",
    [SGDRegressor(random_state=1), MLPRegressor(hidden_layer_sizes=(8,), learning_rate_init=0.02, random_state=1)],
)
def test_regressors_learn(model):
    x = np.random.default_rng(1).normal(size=(60, 2))
    learners = [SklearnLearner(model, x[k::3], x[k::3].sum(1)) for k in range(3)]
    rounds, _ = federated(learners, get_weights(prepared(model, features=2)), 20, epochs=5)
    assert rounds[-1].metrics["loss"] < rounds[0].metrics["loss"] / 2
    assert rounds[-1].evaluation["loss"] < 0.3


@pytest.mark.parametrize("kind", [np.float64, np.float32, csr_array, list])
@pytest.mark.parametrize("model", [SGDClassifier(random_state=1), MLPClassifier((8,), random_state=1)])
def test_one_learner_alone_learns_as_the_model_does(model, kind):
    x, y = places(20, [0, 1, 2])
    data = x.tolist() if kind is list else kind(x)
    learner = SklearnLearner(model, data, y, classes=LABELS)
    plain = SklearnLearner(model, data, y, classes=LABELS).model
    start = get_weights(plain)
    _, weights = federated([learner], start, 3, epochs=2)
    for _ in range(6):
        plain.partial_fit(data, y)
    for one, two in zip(get_weights(plain), weights, strict=True):
        assert one.dtype == two.dtype
        assert np.allclose(one, two, rtol=1e-5)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("kind", [np.float32, csr_array])
@pytest.mark.parametrize("labels", [[0, 1], [0, 1, 2]])
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"class_weight": "balanced"},
        {"class_weight": {"east": 3.0}, "fit_intercept": False},
        {"l1_ratio": 0.5, "solver": "saga", "max_iter": 10_000, "random_state": 1},
    ],
)
def test_logistic_regression_alone_reaches_the_optimum_of_scikit_learn(kind, labels, settings):
    x, y = places(20, [0, *labels])
    model = LogisticRegression(tol=1e-7, alpha=10.0, **settings)
    learner = SklearnLearner(model, kind(x), y, classes=LABELS[labels])
    _, weights = federated([learner], get_weights(prepared(model, 2, LABELS[labels])), 3, epochs=4, mu=0.0)
    for found, optimum in zip(weights, get_weights(model.fit(x, y)), strict=True):
        assert found == pytest.approx(optimum, abs=0.005)


def test_logistic_regression_takes_its_penalty_from_alpha_or_its_inverse():
    def trained(**settings):
        learner = SklearnLearner(LogisticRegression(**settings), *places(20, [0, 1]), classes=LABELS[:2])
        return learner.fit(get_weights(learner.model), Plan({})).weights[0]

    assert trained(C=0.1) == pytest.approx(trained(alpha=10.0))
    assert np.linalg.norm(trained(alpha=10.0)) < np.linalg.norm(trained()) < np.linalg.norm(trained(alpha=0.0))


def test_learner_takes_a_fitted_model_and_data_of_another_type():
    x, y = places(20, [0, 1])
    fitted = SGDClassifier(random_state=1).fit(x, y)
    learner = SklearnLearner(fitted, x.astype("f4"), y, classes=["east", "west"])
    assert learner.evaluate(get_weights(fitted), Plan({})) == {"accuracy": 1.0}
    assert learner.fit(get_weights(fitted), Plan({})).metrics == {"accuracy": 1.0}


def test_prepared_model_predicts_several_numbers():
    model = prepared(MLPRegressor(hidden_layer_sizes=(3,)), features=4, outputs=2)
    assert [each.shape for each in get_weights(model)] == [(4, 3), (3, 2), (3,), (2,)]


def test_learner_stops_when_its_result_is_not_wanted():
    x, y = places(5, [0, 1])
    learner = SklearnLearner(SGDClassifier(), x, y, classes=LABELS)
    start = get_weights(learner.model)
    update = learner.fit(start, Plan({"epochs": 10**9}, stopped=lambda: True))
    assert np.array_equal(update.weights[0], start[0])


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (lambda: prepared(GaussianNB(), 2, [0, 1]), r"GaussianNB can't be averaged: use one of SGDClassifier, .*MLPC"),
        (lambda: prepared(LogisticRegressionCV(), 2, [0, 1]), "Use LogisticRegression with a fixed alpha"),
        (lambda: prepared(LogisticRegression(), 2), r"name all labels.*classes="),
        (lambda: prepared(SGDClassifier(average=True), 2, [0, 1]), "Leave out average="),
        (lambda: get_weights(SGDClassifier()), r"no weights yet: use prepared"),
        (lambda: set_weights(prepared(SGDRegressor(), 2), [np.zeros(3), np.zeros(1)]), r"shapes \[\(2,\), \(1,\)\]"),
        (lambda: SklearnLearner(SGDClassifier(), [[1.0]], ["b"], classes=["a", "c"]), r"classes lacks: \['b'\]"),
        (lambda: SklearnLearner(SGDClassifier(), [[1.0]], ["b"]), r"name all labels.*classes="),
        (lambda: prepared(MLPClassifier(), 2), r"name all labels.*classes="),
    ],
)
def test_what_does_not_fit_is_refused(wrong, said):
    with pytest.raises(ConfigurationError, match=said):
        wrong()


@pytest.mark.slow
def test_neither_library_is_imported():
    program = "import sys, agentbus.learning.adapters as _; sys.exit(bool({'sklearn', 'torch'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
