"""Learning among equals: each learner sends its model to its neighbours, and takes the mean. See `service.Gossip`."""

from __future__ import annotations

from ._service import Gossip
from ._topologies import Graph, complete, exponential, links, ring

__all__ = ["Gossip", "Graph", "complete", "exponential", "links", "ring"]
