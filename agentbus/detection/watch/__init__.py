"""Measures agents: latency, errors, queues and silence, and compares them with one another."""

from ._config import WatchConfig
from ._machine import Watch
from ._model import Gauges, Load, Measured, Suspicion
from ._rates import Rates

__all__ = ["Gauges", "Load", "Measured", "Rates", "Suspicion", "Watch", "WatchConfig"]
