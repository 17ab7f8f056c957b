"""Peer scoring as in GossipSub v1.1, and the agent that keeps the scores. A node counts the good and bad conduct of
each sender, and computes a score from those counters. Senders are identified by their public keys. The counters decay
over time. If a key's score falls too low, the key is *graylisted*, which means that the node drops its messages unread.
"""

from __future__ import annotations

from ._machine import Parameter, ScoreConfig, Scores
from ._model import Departed, Did, Introduced, Level, Moved
from ._service import Scorekeeper

__all__ = ["Departed", "Did", "Introduced", "Level", "Moved", "Parameter", "ScoreConfig", "Scorekeeper", "Scores"]
