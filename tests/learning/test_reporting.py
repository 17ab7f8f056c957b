"""Which learners a federation reports as faulty."""

from __future__ import annotations

from agentbus.learning._aggregation_rules import FAR, SPARE
from agentbus.learning._codec import LearnerHere
from agentbus.learning._federation_coordinator import ExclusionReporter
from agentbus.learning._model import COUNTED, LATE, REFUSED


def reported(*rounds: tuple[str, str]) -> list[tuple[int, bool]]:
    """The rounds with a report of a learner, of which each round has an outcome and its cause; and whether it ends the
    fault."""
    reports, there = ExclusionReporter("toys"), {"a": LearnerHere(node="n", epoch=1)}
    return [
        (number, fault.recovered)
        for number, (outcome, why) in enumerate(rounds, 1)
        for fault in reports.hear({"a": outcome}, there, {"a": why})
    ]


def test_who_is_far_from_the_others_five_times_in_a_row_is_reported():
    far = (REFUSED, FAR)
    assert reported(*[far] * 3, (LATE, ""), *[far] * 4, (COUNTED, "")) == [(6, False), (9, True)]
    assert reported(*[far] * 4, (COUNTED, ""), *[far] * 4) == []


def test_who_is_left_out_because_the_rule_always_leaves_some_out_is_not_reported():
    far, spare = (REFUSED, FAR), (REFUSED, SPARE)
    assert reported(*[spare] * 20) == []
    assert reported(*[(REFUSED, "".join(list(SPARE)))] * 5) == [(5, False)]  # the learner itself says so
    assert reported(*[far] * 4, spare, *[far] * 5, spare) == [(10, False), (11, True)]
