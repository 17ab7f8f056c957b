"""The transport for ``memory://``, and its in-process broker, which can simulate faults."""

from ._broker import MemoryBroker
from ._connection import Observer
from ._transport import MemoryTransport

__all__ = ["MemoryBroker", "MemoryTransport", "Observer"]
