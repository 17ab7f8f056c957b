"""The number of vehicles on the roads over time, as an SVG picture."""

from __future__ import annotations

from collections.abc import Mapping

from examples.charts import Chart
from examples.paper import BLUE, GREEN, ORANGE, Paper

from .town import Outcome


def draw(outcomes: Mapping[str, Outcome]) -> str:
    """Draw one curve for each kind of signal."""
    paper = Paper(760, 340, label="Vehicles on the roads under each kind of signal")
    seconds = max(len(outcome.vehicles) for outcome in outcomes.values())
    most = max(1, *(max(outcome.vehicles) for outcome in outcomes.values()))
    chart = Chart(paper, (52, 740), (40, 290), (0, seconds), (0, most * 1.05))
    chart.title("Vehicles on the roads. The same trips are made under each kind of signal, so lower is better.")
    chart.rows(range(0, most + 1, 25 * (1 + most // 300)), "g")
    chart.columns(range(0, seconds, 60 * (1 + seconds // 600)), "seconds")
    for row, ((title, outcome), colour) in enumerate(zip(outcomes.items(), (BLUE, ORANGE, GREEN), strict=True)):
        chart.curve(outcome.vehicles, colour, width=1.5)
        paper.line((280, 226 + 20 * row), (304, 226 + 20 * row), colour, width=3)
        paper.text(312, 230 + 20 * row, f"{title}: mean delay {outcome.delay_s:.1f} s")
    return paper.svg()
