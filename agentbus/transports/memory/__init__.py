"""The transport within a process, and its broker, which can simulate faults."""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["MemoryBroker", "MemoryTransport", "Observer"]

if TYPE_CHECKING:
    from ._broker import MemoryBroker
    from ._connection import Observer
    from ._transport import MemoryTransport
else:
    from ..._moved import served

    __getattr__ = served(
        __name__,
        "agentbus.transports.memory._transport",
        "HIGH_WATER",
        "RESOLUTION_S",
        "STORE_TRY_S",
        "ResultT",
        *__all__,
    )
