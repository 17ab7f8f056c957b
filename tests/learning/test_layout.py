"""Arrays have names and kinds, and rules, server optimizers and compression respect the kinds."""

import copy
import pickle

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning._aggregation_rules import Combined, clipped, combine, mean, median, multi_krum, trimmed_mean
from agentbus.learning._server_optimizers import adam, momentum, optimize
from agentbus.learning._update_compression import Residual, eight_bit, for_layout, top_k
from agentbus.learning._weight_layout import ModelLayout, NamedWeights, arrange, digest


def model(weight=0.0, variance=1.0, batches=0):
    arrays = {
        "running_var": np.full(1, variance, "f4"),
        "body": np.arange(3, dtype="f4"),
        "weight": np.full(2, weight, "f4"),
        "batches": np.array(batches),
    }
    return NamedWeights(arrays, statistics=["running_var"], frozen=["body"])


LAYOUT = ModelLayout.of(model())
AT = LAYOUT.vector(model())


def test_named_weights_are_a_list_whose_copies_keep_the_kinds():
    weights = model()
    assert isinstance(weights, list)
    assert weights.kinds == ("statistic", "frozen", "trained", "counter")
    for same in (weights.copy(), copy.deepcopy(weights), pickle.loads(pickle.dumps(weights))):
        assert ModelLayout.of(same) == LAYOUT


def test_named_weights_that_were_extended_count_as_a_plain_list():
    weights = model()
    weights.append(np.zeros(2, bool))
    assert ModelLayout.of(weights).kinds == ("trained", "trained", "trained", "counter", "counter")


@pytest.mark.parametrize(
    ("named", "kinds", "error"),
    [
        ([np.zeros(1)], {}, "Pass a dictionary"),
        ({"a": np.zeros(1)}, {"frozen": ["b"]}, "no array named 'b'"),
        ({"a": np.zeros(1)}, {"frozen": ["a"], "statistics": ["a"]}, "List it once"),
        ({"a": "text"}, {}, "array of numbers"),
    ],
)
def test_named_weights_refuse_bad_input(named, kinds, error):
    with pytest.raises(ConfigurationError, match=error):
        NamedWeights(named, **kinds)


def test_layout_survives_json():
    for layout in (LAYOUT, ModelLayout.of([np.zeros(())], local_statistics=True)):
        assert ModelLayout.from_json(layout.to_json()) == layout


@pytest.mark.parametrize(
    "text", ["", "3", '[[],["odd"],[["<f4",[]]],false]', '[["a"],[],[],false]', '[[],["trained"],[["x",[]]],false]']
)
def test_layout_refuses_invalid_json(text):
    with pytest.raises(ValueError, match=r"Expecting|Kind|description"):
        ModelLayout.from_json(text)


@pytest.mark.parametrize(
    ("have", "expected"),
    [(["a", "b"], [0, 1]), (["b", "a"], [1, 0]), (["_orig_mod.b", "_orig_mod.a"], [1, 0]), (["x", "y"], [0, 1])],
)
def test_arrays_are_matched_by_name_or_else_by_position(have, expected):
    assert arrange(NamedWeights(dict(zip(have, [0.0, 1.0], strict=True))), ["a", "b"]) == expected


def test_arrays_with_a_common_name_at_another_position_are_refused():
    with pytest.raises(ValueError, match=r"another order.*a, c"):
        arrange(NamedWeights({"b": 0.0, "c": 1.0}), ["a", "b"])


def test_vector_omits_frozen_arrays_and_local_statistics():
    assert LAYOUT.vector(model(2, 3, 4)).tolist() == [3, 2, 2, 4]
    local = ModelLayout.of(model(), local_statistics=True)
    assert (local.vector(model(2, 3, 4)).tolist(), local.trained) == ([2, 2], None)
    assert digest(local.model(np.array([5.0, 5.0]), model(2, 3, 4))) == digest(model(5, 3, 4))


def test_model_rounds_counters_and_has_no_negative_variance():
    assert digest(LAYOUT.model(np.array([-1e-9, -1, -1, 6.6]), model())) == digest(model(-1, 0, 7))


def test_frozen_array_that_changes_is_thawed():
    after = model(weight=1)
    assert LAYOUT.frozen_hash(after) == LAYOUT.frozen_hash(model())
    after[1][0] = 9
    assert LAYOUT.frozen_hash(after) != LAYOUT.frozen_hash(model())
    thawed = LAYOUT.thaw(LAYOUT.changed(model(), after))
    assert thawed.kinds[1] == "trained"
    assert thawed.convert(np.array([1.0, 2, 3, 4]), LAYOUT).tolist() == [1, 0, 0, 0, 2, 3, 4]
    assert LAYOUT.convert(np.arange(7.0), thawed).tolist() == [0, 4, 5, 6]


def test_plain_list_adopts_the_kinds_of_a_model_with_the_same_shapes():
    assert ModelLayout.of(list(model())).adopt(LAYOUT) == LAYOUT
    assert ModelLayout.of([np.zeros(1)]).adopt(LAYOUT).names == ()


def test_mean_averages_statistics_and_counters_by_samples():
    updates = [LAYOUT.vector(model(1, 1, 10)), LAYOUT.vector(model(5, 3, 21))]
    assert digest(LAYOUT.model(combine(mean(), updates, [1, 3], AT, LAYOUT).vector, model())) == digest(
        model(4, 2.5, 18)
    )


@pytest.mark.parametrize("rule", [median(), trimmed_mean(0.0), multi_krum(0), clipped(1.0)], ids=repr)
def test_one_learner_cannot_spoil_statistics_or_use_up_the_norm(rule):
    updates = [LAYOUT.vector(model(0.5, *own)) for own in [(2, 50), (3, 60), (-1e9, 10**12)]]
    assert combine(rule, updates, [1, 1, 10**6], AT, LAYOUT).vector == pytest.approx([2, 0.5, 0.5, 60])


def test_statistics_of_refused_updates_do_not_count():
    updates = [LAYOUT.vector(model(weight, variance)) for weight, variance in [(1, 1), (1, 2), (1, 3), (1, 4), (90, 9)]]
    vector, refused = combine(multi_krum(1), updates, [1] * 5, AT, LAYOUT)
    assert (vector[0], list(refused)) == (2.5, [4])


def test_own_rule_receives_whole_vectors_and_cannot_extrapolate_statistics():
    def overshoot(updates, samples, at):
        return Combined(at + 4 * (updates[0] - at))

    found = combine(overshoot, [LAYOUT.vector(model(1, 0.25, 5))], [1], AT, LAYOUT)
    assert found.vector.tolist() == [0.25, 4, 4, 5]


@pytest.mark.parametrize("server", [momentum(0.9), adam(0.5)], ids=repr)
def test_server_optimizer_moves_only_trained_arrays(server):
    at, state, alone, alone_state = AT, (), AT[1:3], ()
    for batches in (10, 20, 30):
        at, state = optimize(server, at, LAYOUT.vector(model(1, 0.125, batches)), state, LAYOUT)
        alone, alone_state = server(alone, np.ones(2), alone_state)
        assert at.tolist() == [0.125, *alone, batches]


@pytest.mark.parametrize("inner", [top_k(0.5), eight_bit()], ids=repr)
def test_compression_sends_statistics_and_counters_exactly(inner):
    compression, change = for_layout(inner, LAYOUT), np.array([-1e-7, 0.0, 0.001, 5000.0])
    data = Residual().add(change, compression)
    found = compression.decode(data, 4)
    assert (found[0], found[3]) == (-1e-7, 5000.0)
    assert found[2] == pytest.approx(0.001)
    for damaged in (data[:5], data[:-1], data + b"x"):
        with pytest.raises(ValueError, match=r"buffer|bytes"):
            compression.decode(damaged, 4)
