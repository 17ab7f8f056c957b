"""Choose an alarm threshold for a user's records, without using their labels.

A score of half-space trees has no fixed meaning. Ordinary records score near 0 if they lie close together, and above
0.9 if they are spread over many channels. We therefore score the records before the replay, and look for outliers among
the scores. One minus a score is a density, so Tukey's fence is applied to its logarithm. Unlike a quantile, the fence
does not flag a fixed share of healthy records.
"""

from __future__ import annotations

import math

import numpy as np

from ._cli_options import THRESHOLD
from ._half_space_trees import NODES, WINDOW, Floats, HalfSpaceForest, Ranges, masses

FENCE = 3.0
"""The number of interquartile ranges by which the log density of an alarm lies below the lower quartile."""
MIN_DROP = math.log(1.5)
"""The smallest distance of the fence from the quartile, for records that nearly all have the same score."""
MAX_SHARE = 0.1
"""The largest share of the sampled records that may be alarms."""
FALLBACK_SHARE = 0.02
"""The share of alarms if the scores vary so widely that no record could reach the fence."""
MAX_WINDOWS = 200


def choose_threshold(records: Floats) -> float:
    """Return the lowest score that should raise an alarm."""
    if len(records) <= WINDOW:  # All these records score 0.
        return THRESHOLD
    densities = np.log(1.0 - sample_scores(records))
    rare, low, high = (float(np.quantile(densities, share, method="lower")) for share in (MAX_SHARE, 0.25, 0.75))
    fence = min(rare, low - max(MIN_DROP, FENCE * (high - low)))
    if fence < -math.log(NODES):  # The root's mass gives every record at least this density.
        fence = float(np.quantile(densities, FALLBACK_SHARE, method="lower"))
    return math.floor((1.0 - math.exp(fence)) * 1e4 + 1) / 1e4


def sample_scores(records: Floats) -> Floats:
    """Return the detectors' scores for up to `MAX_WINDOWS` evenly spaced windows after the first."""
    forest = HalfSpaceForest(records.shape[1])
    starts = range(WINDOW, len(records), WINDOW)
    sampled = starts[:: math.ceil(len(starts) / MAX_WINDOWS)]
    ranges = Ranges.of(records[:WINDOW])
    scores: list[Floats] = []
    for start in starts:
        previous = records[start - WINDOW : start]
        previous_ranges, ranges = ranges, ranges | Ranges.of(previous)
        if start in sampled:
            reference = masses(forest.count(forest.walk(previous_ranges.scale(previous))))
            scores.append(forest.score(forest.walk(ranges.scale(records[start : start + WINDOW])), reference))
    return np.concatenate(scores)
