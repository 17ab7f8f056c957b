"""Plots the cost of each feature against its size, with one panel for each sweep."""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from statistics import median

from agentbus.observability import Canvas

from .._harness.frame import Outcome
from .._harness.table import number
from .sweep import CURRENT, Sweep

COLUMNS = 2
PANEL_WIDTH = 400
PANEL_HEIGHT = 240
LEGEND_HEIGHT = 36
MARGIN = 50
CURVE_HEIGHT = 110
BLUE = "#1d4ed8"
GREY = "#6b7280"


def picture(results: Sequence[tuple[Sweep, Outcome]], versions: Sequence[str]) -> str:
    """Return the plot as an SVG document."""
    panels = [(sweep, outcome) for sweep, outcome in results if sweep.plotted]
    height = LEGEND_HEIGHT + PANEL_HEIGHT * ceil(len(panels) / COLUMNS)
    canvas = Canvas(COLUMNS * PANEL_WIDTH, height, "the cost of each feature as the fleet grows")
    for place, version in enumerate(versions):
        left = MARGIN + 130 * place
        canvas.dot(left, 20, _colour(version))
        canvas.text(left + 10, 24, version)
    for place, (sweep, outcome) in enumerate(panels):
        row, column = divmod(place, COLUMNS)
        curves = {version: _medians(sweep, outcome, version) for version in versions}
        _draw_panel(canvas, sweep, curves, column * PANEL_WIDTH + MARGIN, LEGEND_HEIGHT + row * PANEL_HEIGHT)
    return canvas.svg()


def _colour(version: str) -> str:
    return BLUE if version == CURRENT else GREY


def _medians(sweep: Sweep, outcome: Outcome, version: str) -> dict[int, float]:
    """Return the first cost at each size. A size whose run failed is left out."""
    measure = sweep.costs[0].measure
    runs = {size: outcome.runs[sweep.side_name(version, size)] for size in sweep.sizes}
    return {size: median(run[measure] for run in rounds) for size, rounds in runs.items() if rounds}


def _draw_panel(canvas: Canvas, sweep: Sweep, curves: dict[str, dict[int, float]], left: float, top: float) -> None:
    """Draw the sizes at equal distances, and the costs on a linear axis that starts at zero."""
    width = PANEL_WIDTH - 2 * MARGIN
    zero = top + 64 + CURVE_HEIGHT
    highest = max((cost for curve in curves.values() for cost in curve.values()), default=0.0) or 1.0
    columns = {size: left + width * place / max(1, len(sweep.sizes) - 1) for place, size in enumerate(sweep.sizes)}
    canvas.text(left, top + 20, sweep.title, size=14, bold=True)
    canvas.text(left, top + 37, sweep.costs[0].unit, fill=GREY)
    canvas.line((left, zero), (left + width, zero))
    canvas.text(left + width / 2, zero + 52, sweep.grows, anchor="middle")
    for size, x in columns.items():
        canvas.text(x, zero + 36, f"{size:,}", anchor="middle")
    for version, curve in reversed(curves.items()):
        colour = _colour(version)
        points = [(columns[size], zero - CURVE_HEIGHT * cost / highest) for size, cost in curve.items()]
        canvas.curve(points, colour)
        label_offset = 17 if version == CURRENT else -9
        for (x, y), cost in zip(points, curve.values(), strict=True):
            canvas.dot(x, y, colour)
            canvas.text(x, y + label_offset, number(cost), anchor="middle", fill=colour, size=11)
