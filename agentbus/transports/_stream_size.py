"""The optional interface of transports that can enlarge a stream, and the record of who chose a stream's size."""

from __future__ import annotations

from typing import NamedTuple, Protocol

CHOSEN_KEY = "agentbus-chosen-bytes"
"""The stream metadata key for a size limit that a user has set."""
GROWN_KEY = "agentbus-grown-bytes"
"""The stream metadata key for a size limit that agentbus has raised."""


class StreamSize(NamedTuple):
    """The bytes that a stream uses, its limit, and whether that limit is a default, which agentbus may raise."""

    used: int
    limit: int
    is_default: bool


class StreamSizing(Protocol):
    """The size limit of one stream. All methods raise `StorageFailed`, `NotConnected` or `Unauthorized`."""

    async def read(self) -> StreamSize | None:
        """Return the stream's size, or None if the stream does not exist."""
        ...

    async def has_room_for(self, limit: int) -> bool:
        """Return whether the broker could reserve the storage for this limit. Nothing is changed."""
        ...

    async def raise_default(self, limit: int) -> None:
        """Raise the limit, unless it is higher already or a user has chosen it."""
        ...

    async def record_choice(self) -> None:
        """Record that a user has chosen the current limit."""
        ...
