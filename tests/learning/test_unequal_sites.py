"""Sites differ in their columns, classes and forms of data, or share a name."""

import numpy as np
import pytest
from scipy.sparse import csr_array
from sklearn.linear_model import LogisticRegression, SGDClassifier, SGDRegressor
from sklearn.neural_network import MLPClassifier, MLPRegressor

from agentbus.errors import ConfigurationError, TooFewReplies
from agentbus.learning import Federation, Gossip, Learner, Plan, Update, masks
from agentbus.learning._data_schema import LONGEST, make_schema, schema_difference, schema_of
from agentbus.learning.adapters import SklearnLearner, get_weights, prepared
from agentbus.learning.gossiping import complete
from agentbus.membership import Membership
from agentbus.testing import Simulation

from .toys import Adds, interrupt, numbers, simulate

X = np.random.default_rng(1).normal(size=(20, 2))
Y = (X[:, 0] > 0).astype(int)


class Table:
    """A data frame with columns of mixed types."""

    def __init__(self, *columns):
        self.columns = columns

    def __array__(self, dtype=None, copy=None):
        return X.astype(dtype or object)


USUAL = Table("age", "dose")
SWAPPED = Table("dose", "age")


class OwnLearner(Learner):
    def fit(self, weights, plan):
        return Update(start([1, 2]))


class FrameLearner(Learner):
    """A custom learner, whose model has column names only after `fit`."""

    def __init__(self, table, takes_s=0.01):
        self.table = table
        self.takes_s = takes_s

    def fit(self, weights, plan):
        model = prepared(LogisticRegression(), 2, [0, 1])
        model.feature_names_in_ = self.table.columns
        model.coef_[0, self.table.columns.index("age")] = 1
        return Update(get_weights(model))

    def evaluate(self, weights, plan):
        return {"age": weights[0][0, self.table.columns.index("age")]}


def site(x=USUAL, classes=(0, 1)):
    return SklearnLearner(LogisticRegression(), x, np.array(classes)[Y], classes=classes)


def start(classes=(0, 1)):
    return get_weights(prepared(LogisticRegression(), 2, classes))


@pytest.mark.parametrize(
    ("odd", "privacy", "difference"),
    [
        (lambda: site(SWAPPED), None, "columns ['dose', 'age'] instead of ['age', 'dose']"),
        (lambda: site(Table("age", "weight")), masks(threshold=3), "columns ['age', 'weight']"),
        (lambda: site(X, [1, 2]), None, "classes ['1', '2'] instead of ['0', '1']"),
        (OwnLearner, None, "classes ['1', '2']"),
    ],
)
def test_site_that_differs_from_the_majority_is_left_out(odd, privacy, difference):
    async def work(_, node):
        return [done async for done in Federation(node, list(start()), privacy=privacy).rounds(1)]

    (done,) = simulate({"a": odd(), "b": site(), "c": site(classes=[0.0, 1.0]), "d": site(X, [False, True])}, work)
    assert done.left_out == {"a": "refused"}
    assert difference in done.details["a"]
    assert [name for name, each in done.evaluations.items() if each.metrics] == ["b", "c", "d"]


@pytest.mark.parametrize("options", [{}, {"enough": 2}, {"privacy": masks(threshold=2)}])
def test_custom_learner_with_other_columns_is_left_out_from_the_first_round(options):
    async def work(_, node):
        return [done async for done in Federation(node, start(), **options).rounds(2)]

    logged = []
    learners = {"a": FrameLearner(SWAPPED), "b": FrameLearner(USUAL), "c": FrameLearner(USUAL)}
    for done in simulate(learners, work, logged=logged):
        assert done.left_out == {"a": "refused"}
        assert "has the columns ['dose', 'age']" in done.details["a"]
        assert done.evaluation == pytest.approx({"age": 1})
    assert sum("has the columns" in event for event in logged) == 1


@pytest.mark.parametrize("takes_s", [0.01, 0.5, 4])
def test_custom_gossip_learner_with_other_columns_is_never_mixed(takes_s):
    async def scenario(sim):
        learners = [FrameLearner(SWAPPED, takes_s), FrameLearner(USUAL, 0.4), FrameLearner(USUAL, 0.4)]
        peers = [Gossip(learner, start(), rounds=10, enough=3) for learner in learners]
        for name, peer in zip("abc", peers, strict=True):
            await sim.node(name, agents=[Membership(), peer])
        async for _ in peers[0].progress():
            assert peers[0].weights[0][0, 0] == 0
        models = [(await peer.finished())[0][0] for peer in peers]
        assert [model.nonzero()[0].tolist() for model in models] == [[1], [0], [0]]
        assert {done.counted async for done in peers[0].progress()} == {("a",)}
        assert any("has the columns" in entry.get("why", "") for entry in sim.logs)

    Simulation(seed=1).run(scenario)


def test_site_that_is_left_out_does_not_train():
    odd = site(X, [1, 2])
    simulate({"a": odd, "b": site()}, lambda _, node: numbers(Federation(node, start()), 1))
    assert not odd.model.coef_.any()


def test_custom_learner_that_is_left_out_does_not_end_a_round_early():
    async def work(_, node):
        return [done.left_out async for done in Federation(node, start(), enough=1).rounds(1)]

    assert simulate({"a": OwnLearner(), "b": FrameLearner(USUAL, takes_s=3)}, work) == [{"a": "refused"}]


def test_classes_of_the_start_weights_outrank_the_learners():
    with pytest.raises(TooFewReplies, match="has the classes"):
        simulate({"a": site()}, lambda _, node: numbers(Federation(node, start([1, 2])), 1))
    with pytest.raises(ConfigurationError, match="has the classes"):
        Gossip(site(), start([1, 2]), rounds=1)


def test_saved_run_keeps_its_columns_and_classes():
    async def work(sim, node):
        await interrupt(Federation(node, start()), 3, after=1)
        with pytest.raises(ConfigurationError, match="start has the classes"):
            await numbers(Federation(node, start([1, 2])), 3)
        for name in "ab":
            await sim.node(name, agents=[site(SWAPPED)])
        return [done.counted async for done in Federation(node, start(), enough=1).rounds(3)]

    logged = []
    assert simulate({"c": site()}, work, logged=logged) == [("c",), ("c",)]
    assert sum("has the columns" in event for event in logged) == 2


def test_gossip_peer_with_other_columns_is_left_out():
    async def scenario(sim):
        peers = {name: Gossip(site(x), start(), rounds=1) for name, x in {"a": USUAL, "b": USUAL, "c": SWAPPED}.items()}
        for name, peer in peers.items():
            await sim.node(name, agents=[Membership(), peer])
        assert [done.counted async for done in peers["a"].progress()] == [("a", "b")]
        with pytest.raises(ConfigurationError, match="it has the columns"):
            await peers["c"].finished()

    Simulation(seed=1).run(scenario)


def test_schema_of_a_wide_table_is_short_and_covers_the_last_column():
    wide, other = (make_schema(columns=[*range(1000), last]) for last in "ab")
    assert len(wide["columns"]) == LONGEST
    assert schema_difference(wide, other) == "different names in columns[992:1024]"
    assert schema_difference(wide, make_schema(columns=range(500))) == "1001 columns instead of 500"


@pytest.mark.parametrize(
    ("own", "other", "differs"),
    [
        ((400, 500), (500, 400), True),
        ((0, 1), (1, 0), True),
        ((("age", "min"), ("age", "max")), (("age", "max"), ("age", "min")), True),
        ((("age", 1), ("age", 2)), (("age", np.int64(1)), ("age", 2.0)), False),
        ((400, 500), ("400", "500"), False),
        ((0, 1), ("age", "dose"), False),
    ],
)
def test_column_labels_of_any_type_are_compared(own, other, differs):
    assert bool(schema_difference(schema_of(site(Table(*own))), schema_of(site(Table(*other))))) is differs


def test_gossip_peer_without_column_names_learns_only_with_the_largest_group():
    async def scenario(sim):
        peers = [Gossip(site(x), start(), rounds=2, graph=complete()) for x in (SWAPPED, USUAL, USUAL, X)]
        for name, peer in zip("abcd", peers, strict=True):
            await sim.node(name, agents=[Membership(), peer])
        assert {done.counted async for done in peers[3].progress()} == {("b", "c", "d")}
        assert [done.counted async for done in peers[0].progress()][-1] == ("a",)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("model", "given", "plain"),
    [
        (LogisticRegression(), Y[:, None], Y),
        (SGDClassifier(random_state=1), Y[:, None].tolist(), Y),
        (SGDClassifier(random_state=1), Y.astype(object), Y),
        (MLPClassifier((4,), random_state=1), csr_array(X > 0), X > 0),
        (SGDRegressor(random_state=1), X[:, :1], X[:, 0]),
        (MLPRegressor(random_state=1), USUAL, X),
    ],
)
def test_metrics_agree_with_scikit_learn_for_each_form_of_labels(model, given, plain):
    classes = None if plain.dtype == float else [0, 1]
    learner = SklearnLearner(model, USUAL, given, classes=classes, test=(X.tolist(), given))
    update = learner.fit(learner.local_weights(), Plan({}))
    if classes:
        expected = {"accuracy": learner.model.score(X, plain)}
    else:
        expected = {"loss": ((learner.model.predict(X) - plain) ** 2).mean()}
    assert update.metrics == learner.evaluate(update.weights, Plan({})) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("test", "error"),
    [
        ((SWAPPED, USUAL), "test has the columns"),
        ((USUAL, SWAPPED), "test has the targets"),
        ((X, X[:1]), "one row for each example"),
        (([["old", 1]], X[:1]), "not a number"),
    ],
)
def test_unusable_data_is_refused(test, error):
    with pytest.raises(ConfigurationError, match=error):
        SklearnLearner(MLPRegressor(), USUAL, USUAL, test=test)


@pytest.mark.parametrize(("y", "outputs"), [(Y, 1), (X > 0, 2)])
def test_prepared_model_fits_a_learner_with_a_set_of_two_labels(y, outputs):
    model = MLPClassifier((4,))
    weights = get_weights(prepared(model, 2, {0, 1}, outputs))
    assert SklearnLearner(model, X, y, classes={0, 1}).fit(weights, Plan({})).weights[-1].shape == (outputs,)


def test_linear_model_refuses_several_columns_of_labels():
    with pytest.raises(ConfigurationError, match="y has 2 columns"):
        SklearnLearner(LogisticRegression(), X, X > 0, classes=[0, 1])


@pytest.mark.parametrize("federation", ["toys", "other"])
def test_learners_with_one_name_are_left_out_until_one_stops(federation):
    async def work(sim, node):
        twin = Adds(5)
        twin.federation = federation
        await sim.node("twin", agents={"a": twin})
        rounds = Federation(node, [np.zeros(1)], name="toys").rounds(2)
        assert "same name" in (await anext(rounds)).details["a"]
        await sim.stop("twin")
        await sim.sleep(3)
        return [done.counted async for done in rounds]

    logged = []
    assert simulate({"a": Adds(1), "b": Adds(2)}, work, logged=logged) == [("a", "b")]
    assert sum("Several learners" in event for event in logged) == 1
