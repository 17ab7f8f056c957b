"""The transport for ``memory://``, and its in-process broker, which can simulate faults."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._broker import MemoryBroker
    from ._connection import Observer
    from ._transport import MemoryTransport
else:
    from ..._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.transports.memory._broker": ("MemoryBroker",),
            "agentbus.transports.memory._connection": ("Observer",),
            "agentbus.transports.memory._transport": (
                "MemoryTransport",
                "HIGH_WATER",
                "RESOLUTION_S",
                "STORE_TRY_S",
                "ResultT",
            ),
        },
    )

__all__ = ["MemoryBroker", "MemoryTransport", "Observer"]
