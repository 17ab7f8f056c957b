"""The capabilities that agents and nodes offer, and that lie above this package: imported when they are first used."""

from __future__ import annotations

from importlib import import_module
from typing import Any


def conversations() -> Any:
    """`agentbus.conversations`. Raises `ConfigurationError`: packages that it needs are not installed."""
    return import_module("agentbus.conversations")


def turns() -> Any:
    """Durable turns: `agentbus.storage.turns._client`."""
    return import_module("agentbus.storage.turns._client")


def locks() -> Any:
    """Locks across the nodes of a realm: `agentbus.storage.leases._locks`."""
    return import_module("agentbus.storage.leases._locks")
