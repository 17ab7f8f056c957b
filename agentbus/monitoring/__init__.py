"""Prometheus metrics, health checks and OpenTelemetry traces. They need the ``monitoring`` package extra.

`Monitor` serves ``/metrics``, ``/healthz`` and ``/readyz`` for one node. `spans` is a middleware that records traces.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._monitor import Monitor
    from ._tracing import spans
else:
    from .._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__, {"agentbus.monitoring._monitor": ("Monitor",), "agentbus.monitoring._tracing": ("spans",)}
    )

__all__ = ["Monitor", "spans"]
