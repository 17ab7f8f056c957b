"""The interface between agentbus and a broker."""

from .transports._interface import (
    Consumption,
    FrameGuard,
    Inspecting,
    Job,
    LinkState,
    Opened,
    Repeated,
    Subscription,
    Transport,
    TransportFactory,
)
from .transports._stream_specs import (
    MAX_BATCH,
    ConsumerSpec,
    Headers,
    Position,
    Stored,
    StoredMessage,
    StreamLimits,
    StreamSpec,
    StreamState,
    Write,
)

__all__ = [
    "ConsumerSpec",
    "Consumption",
    "FrameGuard",
    "Headers",
    "Inspecting",
    "Job",
    "LinkState",
    "MAX_BATCH",
    "Opened",
    "Position",
    "Repeated",
    "Stored",
    "StoredMessage",
    "StreamLimits",
    "StreamSpec",
    "StreamState",
    "Subscription",
    "Transport",
    "TransportFactory",
    "Write",
]
