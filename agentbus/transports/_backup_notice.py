"""How a running backup asks the nodes to postpone the removal of finished events."""

from __future__ import annotations

from ._extensions import extensions_of
from ._interface import Transport

BACKUP_NOTICE = "agentbus backup"
"""The description of a temporary consumer, which exists while its stream is being backed up."""


async def is_being_backed_up(transport: Transport, stream: str) -> bool:
    """Raises `StorageFailed`, `NotConnected` or `Unauthorized`."""
    return BACKUP_NOTICE in await extensions_of(transport).consumer_descriptions(stream)
