"""Gossip learning without a coordinator: each learner averages its model with its neighbours' models. See `Gossip`."""

from __future__ import annotations

from ._service import Gossip
from ._topologies import Graph, complete, exponential, links, ring

__all__ = ["Gossip", "Graph", "complete", "exponential", "links", "ring"]
