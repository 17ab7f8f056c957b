"""Charts and an HTML page for the federated learning examples."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape

from agentbus.observability import html_page

from .paper import FAINT, Paper, Point

Range = tuple[float, float]


class Chart:
    """A rectangular chart on a canvas.

    Args:
        paper: the canvas to draw on.
        across, down: the left and right edges, and the top and bottom edges.
        x, y: the minimum and maximum of each axis.
    """

    def __init__(self, paper: Paper, across: Range, down: Range, x: Range, y: Range) -> None:
        self.paper = paper
        self._across, self._down, self._x, self._y = across, down, x, y

    def at(self, x: float, y: float) -> Point:
        """Convert a value to canvas coordinates."""
        (left, right), (top, bottom) = self._across, self._down
        share = (x - self._x[0]) / (self._x[1] - self._x[0]), (y - self._y[0]) / (self._y[1] - self._y[0])
        return left + (right - left) * share[0], bottom - (bottom - top) * share[1]

    def title(self, words: str) -> None:
        """Write a title above the chart."""
        self.paper.text(self._across[0], self._down[0] - 12, words, bold=True)

    def columns(self, marks: Iterable[float], label: str, form: str = "g") -> None:
        """Draw vertical grid lines with their values, and label the axis."""
        for mark in marks:
            x, _ = self.at(mark, self._y[0])
            self.paper.line((x, self._down[0]), (x, self._down[1]))
            self.paper.text(x, self._down[1] + 18, f"{mark:{form}}", anchor="middle", fill=FAINT, size=11)
        self.paper.text(sum(self._across) / 2, self._down[1] + 36, label, anchor="middle", fill=FAINT)

    def rows(self, marks: Iterable[float], form: str = ".0%") -> None:
        """Draw horizontal grid lines with their values."""
        for mark in marks:
            _, y = self.at(self._x[0], mark)
            self.paper.line((self._across[0], y), (self._across[1], y))
            self.paper.text(self._across[0] - 8, y + 4, f"{mark:{form}}", anchor="end", fill=FAINT, size=11)

    def curve(self, values: Sequence[float], colour: str, *, dash: str = "", width: float = 2.0) -> None:
        """Draw a curve with one value per round, starting at round 1."""
        self.paper.curve([self.at(x, y) for x, y in enumerate(values, 1)], colour, dash=dash, width=width)

    def band(self, low: Sequence[float], high: Sequence[float], colour: str) -> None:
        """Fill the area between two curves."""
        edge = [*enumerate(low, 1), *reversed([*enumerate(high, 1)])]
        self.paper.area([self.at(x, y) for x, y in edge], colour, opacity=0.2)


def page(title: str, about: str, picture: str) -> str:
    """Return a self-contained HTML page."""
    return html_page(title, f"<p>{escape(about)}</p>\n{picture}")
