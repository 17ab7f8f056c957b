"""How a running backup asks the nodes to postpone the removal of finished events."""

from __future__ import annotations

from ._interface import Transport

BACKUP_NOTICE = "agentbus backup"
"""The description of a temporary consumer, which exists while its stream is being backed up."""


async def is_being_backed_up(transport: Transport, stream: str) -> bool:
    """Raises `StorageFailed`, `NotConnected` or `Unauthorized`."""
    descriptions = getattr(transport, "_consumer_descriptions", None)
    return descriptions is not None and BACKUP_NOTICE in await descriptions(stream)
