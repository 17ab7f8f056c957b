"""Limits the size of one server-sent event, which OpenAI's client would otherwise buffer without end."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from ...errors import AnswerCutOff

LARGEST_EVENT = 8 << 20
"""Bytes that a server may send without completing a chunk of its answer."""


class EventLimit:
    """Counts the bytes that the client reads from a response. The client has no option for such a limit.

    Args:
        response: of the client's HTTP library. Nothing has been read from it yet.
    """

    def __init__(self, response: Any) -> None:
        self._pending = 0
        self._read = response.aiter_bytes
        response.aiter_bytes = self._counted

    def reset(self) -> None:
        """Call it for each complete chunk."""
        self._pending = 0

    async def _counted(self, chunk_size: int | None = None) -> AsyncGenerator[bytes, None]:
        async with aclosing(self._read(chunk_size)) as pieces:
            async for piece in pieces:
                self._pending += len(piece)
                if self._pending > LARGEST_EVENT:
                    raise AnswerCutOff(
                        f"one chunk of the model's answer did not end within {LARGEST_EVENT >> 20} MiB, and was cut off"
                    )
                yield piece
