"""The four kinds of training, with the same cases, steps and tests."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from statistics import median

import numpy as np

from ..federated import ROUNDS, Sites
from ..logistic import Array, Cases, Score, score
from .clinic import STEPS, Clinic, practise
from .records import CLINICS, deal, records

TOGETHER, POOLED, PRIVATE = "together", "pooled", "private"
KINDS = (*CLINICS, TOGETHER, POOLED, PRIVATE)
"""The kinds of training: each clinic alone, under its name, and the other three."""

Trial = dict[str, list[Score]]
"""The scores for each kind of training. Federated runs have a score per round, and the others only a final score."""


async def attempt(sites: Sites, draw: int, sigma: float) -> Trial:
    """Run all kinds of training on one split of the cases."""
    clinics, tests = deal(draw), records().tests
    features: int = tests.x.shape[1]
    judge = partial(score, cases=tests)

    def local(cases: Cases) -> list[Score]:
        return [judge(practise(np.zeros(features), cases, ROUNDS * STEPS, np.random.default_rng(draw)))]

    found = {name: local(cases) for name, cases in clinics.items()}
    found[POOLED] = local(_heap(list(clinics.values())))
    plan = {"steps": STEPS}
    openly = {name: Clinic(cases, seed=draw) for name, cases in clinics.items()}
    hidden = {name: Clinic(cases, sigma=sigma) for name, cases in clinics.items()}
    for kind, learners in ((TOGETHER, openly), (PRIVATE, hidden)):
        found[kind] = (await sites.train(f"draw {draw}, {kind}", learners, features, judge, plan=plan)).scores
    return found


def spread(trials: Sequence[Trial], kind: str, measure: str = "accuracy", at: int = -1) -> tuple[float, float, float]:
    """Return the minimum, median and maximum of a measure over all trials, at round `at`."""
    values: list[float] = [getattr(trial[kind][at], measure) for trial in trials]
    return min(values), median(values), max(values)


def _heap(parts: Sequence[Cases]) -> Cases:
    x: Array = np.concatenate([part.x for part in parts])
    return Cases(x, np.concatenate([part.y for part in parts]))
