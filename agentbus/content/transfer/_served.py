"""Protect content from collections while other nodes download it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

SILENT_S = 30.0
"""Seconds without a request after which a download counts as ended."""


class ServedLeases:
    """The read leases of one holder, by the subject of each download."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._leases: dict[str, tuple[Callable[[], None], asyncio.TimerHandle]] = {}

    def __contains__(self, download: str) -> bool:
        return download in self._leases

    def __len__(self) -> int:
        return len(self._leases)

    def add(self, download: str, release: Callable[[], None]) -> None:
        """Hold a lease until `end`, or until the download falls silent."""
        self._leases[download] = release, self._loop.call_later(SILENT_S, self.end, download)

    def renew(self, download: str) -> None:
        """The download has sent a request."""
        if (lease := self._leases.get(download)) is not None:
            lease[1].cancel()
            self.add(download, lease[0])

    def end(self, download: str) -> None:
        """The download needs nothing more from this store."""
        if (lease := self._leases.pop(download, None)) is not None:
            lease[1].cancel()
            lease[0]()

    def close(self) -> None:
        """End all leases."""
        for download in list(self._leases):
            self.end(download)
