"""The transport for ``memory://``, and its in-process broker, which can simulate faults."""

# The names that are not in `__all__` are from a released module of the same path.
from ._broker import MemoryBroker
from ._connection import Observer
from ._transport import HIGH_WATER as HIGH_WATER
from ._transport import RESOLUTION_S as RESOLUTION_S
from ._transport import STORE_TRY_S as STORE_TRY_S
from ._transport import MemoryTransport
from ._transport import ResultT as ResultT

__all__ = ["MemoryBroker", "MemoryTransport", "Observer"]
