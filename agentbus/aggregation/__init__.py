"""Computes counts, means, extrema and quantiles across all participating nodes (the *fleet*), without a central server.
Each node contributes values under a name, and all values with one name form a *series*. The nodes combine the values by
gossip. In each *round*, a node sends a message, called a *push*, to a random other node. The computation restarts
regularly, and each run is called an *epoch*. The contributions are frozen for each epoch. An epoch has *settled* when
every node's values have mixed evenly, and only then are its estimates used.
"""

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
