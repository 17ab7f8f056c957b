"""Plots the accuracy of each kind of training, and the progress of federated training."""

from __future__ import annotations

from collections.abc import Sequence
from math import floor

from ..charts import Chart
from ..federated import ROUNDS
from ..paper import BLUE, FAINT, GREEN, ORANGE, PURPLE, Paper
from .records import CLINICS
from .trial import KINDS, POOLED, PRIVATE, TOGETHER, Trial, spread

COLOURS = {TOGETHER: GREEN, POOLED: BLUE, PRIVATE: PURPLE}
TOP, ROW = 44.0, 36.0
BOTTOM = TOP + ROW * len(KINDS)


def names(epsilon: float) -> dict[str, str]:
    """Return the label of each kind of training."""
    alone = {name: f"{name} alone, {cases} cases" for name, cases in CLINICS.items()}
    return alone | {TOGETHER: "all together", POOLED: "all data pooled", PRIVATE: f"together, epsilon {epsilon:g}"}


def draw(trials: Sequence[Trial], epsilon: float) -> str:
    """The SVG."""
    paper = Paper(1100, BOTTOM + 56, "accuracy of the clinics alone, together, on pooled data and with privacy")
    least = min(score.accuracy for trial in trials for scores in trial.values() for score in scores)
    low = min(0.9, floor(least * 20) / 20)
    marks = [mark / 100 for mark in range(round(low * 100), 101, 5)]
    _kinds(Chart(paper, (210, 580), (TOP, BOTTOM), (low, 1), (len(KINDS), 0)), trials, epsilon, marks)
    _rounds(Chart(paper, (690, 1070), (TOP, BOTTOM), (1, ROUNDS), (low, 1)), trials, epsilon, marks)
    return paper.svg()


def _kinds(chart: Chart, trials: Sequence[Trial], epsilon: float, marks: Sequence[float]) -> None:
    chart.title("accuracy at the end")
    chart.columns(marks, "line: least to greatest; dot: median", ".0%")
    for row, (kind, words) in enumerate(names(epsilon).items()):
        least, middle, most = spread(trials, kind)
        colour = COLOURS.get(kind, ORANGE)
        x, y = chart.at(middle, row + 0.5)
        chart.paper.text(200, y + 4, words, anchor="end")
        chart.paper.line(chart.at(least, row + 0.5), chart.at(most, row + 0.5), colour, width=3)
        chart.paper.dot(x, y, colour, radius=5)
        chart.paper.text(x, y - 9, f"{middle:.1%}", anchor="middle", size=10)


def _rounds(chart: Chart, trials: Sequence[Trial], epsilon: float, marks: Sequence[float]) -> None:
    chart.title("accuracy after each round")
    chart.rows(marks)
    chart.columns((1, *range(5, ROUNDS + 1, 5)), "round (line: median; band: least to greatest)")
    for place, kind in enumerate((TOGETHER, PRIVATE)):
        low, middle, high = zip(*(spread(trials, kind, at=at) for at in range(ROUNDS)), strict=True)
        chart.band(low, high, COLOURS[kind])
        chart.curve(middle, COLOURS[kind])
        x, y = chart.at(ROUNDS * 0.45, marks[0])
        y -= 40 - 20 * place
        chart.paper.line((x, y - 4), (x + 20, y - 4), COLOURS[kind], width=3)
        chart.paper.text(x + 27, y, names(epsilon)[kind], fill=FAINT)
