"""Large statistics do not round off the trained numbers of a hidden sum."""

from functools import partial

import numpy as np
import pytest

from agentbus.learning import homomorphic, masks
from agentbus.learning.privacy import client
from agentbus.learning.privacy._resolution import SINGLE
from agentbus.learning.privacy._split_secure_aggregation import TwoSumsClient, TwoSumsServer

AT = np.array([0.5, 1e9, -0.5, 0.01])
TRAINED = np.array([True, False, True, False])
CHANGE = np.array([1e-4, 3e8, -2e-4, 1e-3])
SAMPLES = {"a": 100, "b": 200, "c": 300, "d": 400}
SCHEMES = pytest.mark.parametrize("scheme", [masks(threshold=3), homomorphic()], ids=lambda scheme: scheme.kind)


def play(scheme, deliver):
    server = TwoSumsServer(scheme, list(SAMPLES), AT, TRAINED, SINGLE)
    learners = {name: TwoSumsClient(partial(client, scheme.kind, name), AT, TRAINED) for name in SAMPLES}
    while (messages := server.ask()) is not None:
        answers = {
            name: learners[name].answer(message, *((CHANGE, SAMPLES[name]) if server.fits else ()))
            for name, message in messages.items()
        }
        server.take(deliver(answers))
    return server


@SCHEMES
def test_two_sums_keep_the_precision_of_every_number(scheme):
    total, samples = play(scheme, dict).total()
    assert samples == 1000
    assert total / samples == pytest.approx(CHANGE, rel=1e-12)


@SCHEMES
def test_two_sums_leave_out_a_learner_with_a_damaged_answer(scheme):
    server = play(scheme, lambda answers: answers | {"d": b"\xff" * 9})
    assert (list(server.counted), list(server.left_out)) == (["a", "b", "c"], ["d"])
    assert server.total()[0] == pytest.approx(600 * CHANGE, rel=1e-12)


@SCHEMES
def test_two_sums_are_not_revealed_for_different_learners(scheme):
    with pytest.raises(ValueError, match="the answer of d is valid for only one"):
        play(scheme, lambda answers: {name: data[: -1 if name == "d" else None] for name, data in answers.items()})
