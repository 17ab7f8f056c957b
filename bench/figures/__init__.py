"""The figures, one module each."""

from __future__ import annotations

from ..frame import Figure
from . import (
    budgets,
    computing,
    declaring,
    drain,
    durable,
    events,
    faststream,
    growth,
    inprocess,
    jobs,
    many,
    parts,
    pauses,
    requests,
    together,
)

FIGURES: tuple[Figure, ...] = (
    events.FIGURE,
    faststream.FIGURE,
    requests.FIGURE,
    together.FIGURE,
    durable.FIGURE,
    inprocess.FIGURE,
    many.FIGURE,
    pauses.FIGURE,
    declaring.FIGURE,
    jobs.FIGURE,
    drain.FIGURE,
    *parts.FIGURES,
    computing.FIGURE,
    budgets.FIGURE,
    *growth.FIGURES,
)
