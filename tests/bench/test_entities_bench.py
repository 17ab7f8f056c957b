"""The audit of `bench.entities` finds each kind of mistake, and the simulated shop passes it."""

from __future__ import annotations

import pytest

from agentbus.entities import _commits
from agentbus.testing import Simulation
from bench.entities import schedules
from bench.entities.__main__ import main
from bench.entities.audit import Receipts, audit, mistakes
from bench.entities.shop import CANCELLED, CONFIRMED, REFUNDED, Account, Outcome, Paid, Placed
from bench.entities.simulation import scenario

LOG = [
    (0.0, Placed(order=1, cents=10)),
    (0.0, Placed(order=201, cents=20)),
    (3.9, Paid(order=1)),
    (4.1, Paid(order=201)),
    (9.0, Outcome(order=1, kind=CONFIRMED, cents=10)),
    (9.0, Outcome(order=201, kind=CANCELLED, cents=20)),
    (9.0, Outcome(order=201, kind=REFUNDED, cents=0)),
]
MISSING, WRONG, ACCOUNTS = "missing outcomes", "repeated or wrong outcomes", "accounts that differ from the log"


def found(*, log=LOG, outcomes=(1, 201, 201), tips=(1,), paid=(1, 201), reads=(10,)):
    receipts = Receipts(placed={1, 201}, paid={*paid}, tipped={1}, reads=[*reads])
    counts = mistakes(log, receipts, {"1": Account(outcomes=[*outcomes], tips=[*tips])})
    return {title for title, count in counts.items() if count}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, set()),
        ({"tips": (1, 201)}, set()),
        ({"log": LOG[:-1], "outcomes": (1, 201)}, {MISSING}),
        ({"log": [*LOG, (9.0, Placed(order=2, cents=5))]}, {MISSING}),
        ({"log": [*LOG, LOG[-1]], "outcomes": (1, 201, 201, 201)}, {WRONG}),
        ({"log": [*LOG[:3], (3.9, Paid(order=201)), *LOG[4:]]}, {MISSING, WRONG}),
        ({"outcomes": (201, 1, 201)}, {ACCOUNTS}),
        ({"outcomes": (1, 1, 201, 201)}, {ACCOUNTS}),
        ({"paid": (1, 2, 201)}, {"lost orders and payments"}),
        ({"tips": ()}, {"answered requests whose change is lost"}),
        ({"tips": (1, 1)}, {"repeated requests"}),
        ({"reads": (10, 0)}, {"reads that missed an earlier event"}),
    ],
)
def test_audit_finds_each_mistake(changes, expected):
    assert found(**changes) == expected


def test_audit_fails_a_run_that_proves_nothing():
    assert not all(figure.met for figure in audit([], Receipts(), {}))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(3))
def test_simulated_shop_is_exact(seed):
    assert [str(figure) for figure in Simulation(seed).run(scenario) if not figure.met] == []


@pytest.mark.extended
def test_simulated_schedules_match_the_calculation():
    figures = Simulation().run(lambda sim: schedules.scenario(sim, days=35))
    assert [str(figure) for figure in figures if not figure.met] == []


@pytest.mark.extended
def test_simulated_shop_repeats_outcomes_without_the_marker(monkeypatch):
    monkeypatch.setattr(_commits, "was_sent", lambda marker, commit: False)
    figures = (figure for seed in range(20) for figure in Simulation(seed).run(scenario))
    assert any(figure.title == WRONG and not figure.met for figure in figures)


def test_missing_restate_is_reported_with_its_installation(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert main(["restate", "--restate", str(tmp_path)]) == 2
    assert "npm install" in capsys.readouterr().err
