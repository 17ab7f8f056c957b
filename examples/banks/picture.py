"""Plots the share of frauds found under each rule, and the banks that multi-Krum excludes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..charts import Chart
from ..federated import ROUNDS, Course
from ..paper import BLUE, FAINT, GREEN, INK, PURPLE, RED, SKY, Paper
from .payments import BANKS, POISONER

TOP, BOTTOM = 44.0, 310.0
LOOKS = ((INK, "2 3"), (RED, ""), (GREEN, ""), (BLUE, "8 4"), (PURPLE, "3 3"))
"""A colour and a dash pattern for each run, because some curves overlap."""


def draw(courses: Mapping[str, Course], chooser: str) -> str:
    """Return the SVG. `chooser` names the run whose rule excludes banks."""
    paper = Paper(
        1100, BOTTOM + 84, "the share of frauds that is found under each rule, and the banks that are left out"
    )
    chart = Chart(paper, (56, 620), (TOP, BOTTOM), (1, ROUNDS), (0, 1))
    chart.title("recall: the share of frauds that is found")
    chart.rows((0, 0.25, 0.5, 0.75, 1))
    chart.columns((1, *range(5, ROUNDS + 1, 5)), "round")
    for (colour, dash), course in zip(LOOKS, courses.values(), strict=True):
        chart.curve([each.recall for each in course.scores], colour, dash=dash, width=2.5)
    _key(paper, list(courses))
    _left_out(Chart(paper, (770, 1050), (TOP, BOTTOM), (0, ROUNDS), (len(BANKS), 0)), courses[chooser], chooser)
    return paper.svg()


def _key(paper: Paper, titles: Sequence[str]) -> None:
    x = 56.0
    for (colour, dash), title in zip(LOOKS, titles, strict=True):
        paper.line((x, BOTTOM + 60), (x + 26, BOTTOM + 60), colour, width=2.5, dash=dash)
        paper.text(x + 32, BOTTOM + 64, title, size=11)
        x += 56 + 6.6 * len(title)


def _left_out(chart: Chart, course: Course, title: str) -> None:
    chart.title(f"left out by {title}")
    chart.columns(range(0, ROUNDS + 1, 5), "rounds")
    for row, (name, payments) in enumerate(BANKS.items()):
        (x, y), (end, _) = chart.at(0, row + 0.5), chart.at(course.left_out[name], row + 0.5)
        chart.paper.text(x - 8, y + 1, name, anchor="end", bold=name == POISONER)
        chart.paper.text(x - 8, y + 13, f"{payments} payments", anchor="end", fill=FAINT, size=9.5)
        chart.paper.box(x, y - 9, end - x, 18, RED if name == POISONER else SKY)
        chart.paper.text(end + 5, y + 4, f"{course.left_out[name]}", size=11)
