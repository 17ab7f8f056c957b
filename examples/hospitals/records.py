"""Splits the cases into public cases, test cases and the clinics' training cases."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

import numpy as np

from ..logistic import Array, Cases

FILE = Path(__file__).with_name("cases.csv")
CLINICS: Mapping[str, int] = {"north": 180, "south": 90, "east": 50, "west": 28, "island": 12}
"""How many cases each clinic has."""
SMALLEST = "island"
PUBLISHED, TESTS = 49, 160


class Records(NamedTuple):
    """The fixed split of the cases.

    Attributes:
        tests: the cases on which the models are evaluated.
        clinics: the cases that are distributed among the clinics.
    """

    tests: Cases
    clinics: Cases


@cache
def records() -> Records:
    """Load the cases. Features are scaled by `PUBLISHED` cases that nobody trains on, so the scale leaks nothing."""
    table: Array = np.loadtxt(FILE, delimiter=",", skiprows=1)
    table = np.random.default_rng(0).permutation(table)
    x, malignant = table[:, :-1], 1 - table[:, -1]
    seen = x[:PUBLISHED]
    scaled = np.clip((x - seen.mean(0)) / seen.std(0), -3, 3)
    cases = Cases(np.column_stack([scaled, np.ones(len(x))]), malignant)
    end = PUBLISHED + TESTS
    return Records(cases.pick(np.arange(PUBLISHED, end)), cases.pick(np.arange(end, len(x))))


def deal(draw: int) -> dict[str, Cases]:
    """Return each clinic's cases by name. Each value of `draw` gives a different random split."""
    cases = records().clinics
    order = np.random.default_rng(draw).permutation(len(cases))
    ends = np.cumsum(list(CLINICS.values()))[:-1]
    return {name: cases.pick(part) for name, part in zip(CLINICS, np.split(order, ends), strict=True)}
