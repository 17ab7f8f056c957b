"""Measure the latency, errors, queues and silence of agents, and compare the agents with each other."""

from ._config import WatchConfig
from ._machine import Watch
from ._model import Gauges, Measured, Suspicion

__all__ = ["Gauges", "Measured", "Suspicion", "Watch", "WatchConfig"]
