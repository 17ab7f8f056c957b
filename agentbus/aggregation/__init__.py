"""Gossip-based aggregation over a whole fleet without a central server: counts, means, extrema and quantiles."""

from __future__ import annotations

from ._codec import EstimateRequest
from ._config import AggregationConfig, lan, local, wan
from ._machine import Aggregation
from ._model import Estimate
from ._quantile_sketch import Absolute, Bins, Relative, Summary
from ._service import Aggregator
from ._simulation import Rounds

__all__ = [
    "Absolute",
    "Aggregation",
    "AggregationConfig",
    "Aggregator",
    "Bins",
    "Estimate",
    "EstimateRequest",
    "Relative",
    "Rounds",
    "Summary",
    "lan",
    "local",
    "wan",
]
