"""Peer scoring as in GossipSub v1.1, and the agent that keeps the scores."""

from __future__ import annotations

from ._machine import Parameter, ScoreConfig, Scores
from ._model import Departed, Did, Introduced, Level, Moved
from ._service import Scorekeeper

__all__ = ["Departed", "Did", "Introduced", "Level", "Moved", "Parameter", "ScoreConfig", "Scorekeeper", "Scores"]
