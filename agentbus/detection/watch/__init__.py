"""Measure the latency, errors, queues and silence of agents, and compare the agents with each other."""

from ._config import WatchConfig
from ._counter_rates import Rates
from ._machine import Watch
from ._model import Gauges, Load, Measured, Suspicion

__all__ = ["Gauges", "Load", "Measured", "Rates", "Suspicion", "Watch", "WatchConfig"]
