"""The colours and the canvas for the pictures of the examples.

The colours come from M. Okabe and K. Ito, "Color Universal Design" (2008). People with any kind of colour vision can
tell them apart.
"""

from __future__ import annotations

from agentbus.observability import Canvas

INK, FAINT, GRID = "#1f2937", "#6b7280", "#e5e7eb"
ORANGE, SKY, GREEN, YELLOW, BLUE, RED, PURPLE = (
    "#e69f00",
    "#56b4e9",
    "#009e73",
    "#f0e442",
    "#0072b2",
    "#d55e00",
    "#cc79a7",
)

Point = tuple[float, float]
Paper = Canvas
