"""The routes as an SVG picture."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import cycle

from examples.paper import BLUE, FAINT, GREEN, INK, ORANGE, PURPLE, RED, SKY, Paper

from .dispatch import Day
from .town import DEPOT, Town


def draw(town: Town, called_in: Collection[int], days: Mapping[str, Day]) -> str:
    """Draw one map for each day."""
    side, top = 300, 64
    paper = Paper(16 + (side + 32) * len(days), top + side + 44, label="The routes of the vans")
    paper.text(16, 24, "Length of the routes", size=15, bold=True)
    xs, ys = [place.x for place in town.places], [place.y for place in town.places]
    west, south = min(xs), min(ys)
    scale = side / (max(max(xs) - west, max(ys) - south) or 1)
    for number, (title, day) in enumerate(days.items()):
        left = 16 + number * (side + 32)
        paper.text(left, top - 16, title)
        points = [(left + (at.x - west) * scale, top + side - (at.y - south) * scale) for at in town.places]
        used = [(van, route) for van, route in day.routes.items() if len(route) > 1]
        for (van, route), colour in zip(used, cycle((BLUE, ORANGE, GREEN, PURPLE, SKY, FAINT))):
            line = [points[DEPOT], *(points[place] for place, _ in route)]
            paper.curve(line, colour, width=1.5, dash="4 3" if van == day.broken else "", title=van)
        for order in town.orders:
            paper.dot(*points[order], RED if order in day.refused else INK, radius=2.5, hollow=order in called_in)
        paper.box(points[DEPOT][0] - 5, points[DEPOT][1] - 5, 10, 10, INK, title="depot")
    legend = "The square is the depot. Hollow orders were called in, red orders were refused, a dashed van broke down."
    paper.text(16, top + side + 30, legend, fill=FAINT)
    return paper.svg()
