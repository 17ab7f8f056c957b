"""The data of five unequal sites, for agentbus and for Flower."""

from __future__ import annotations

import numpy as np

from agentbus.demos.learn import _digits_dataset as digits


def unequal_parts() -> list[digits.Images]:
    """Return three small sites that have only the digits 0 to 4, and two large sites with 87% of the images."""
    images = digits.load("f8")[0]
    small = np.flatnonzero(images.y < 5)[: round(0.13 * len(images.y))]
    large = np.setdiff1d(np.arange(len(images.y)), small)
    sites = [*np.array_split(small, 3), *np.array_split(large, 2)]
    return [digits.Images(images.x[rows], images.y[rows]) for rows in sites]
