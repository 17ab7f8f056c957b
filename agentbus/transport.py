"""The interface between agentbus and a broker."""

# ruff: noqa: F405
from .transports._interface import *  # noqa: F403

__all__ = [
    "MAX_BATCH",
    "NO_RESPONDERS",
    "Confirming",
    "ConsumerSpec",
    "Consumption",
    "Denial",
    "FrameGuard",
    "Headers",
    "Inspecting",
    "Job",
    "JobView",
    "LinkState",
    "LinkWatcher",
    "Opened",
    "Position",
    "Receiver",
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
