"""The reply to an operation at the in-memory broker, which may take several attempts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class PendingReply[ResultT]:
    """Completes the current attempt with any attempt's reply, so that a slow round trip succeeds, as on NATS."""

    __slots__ = ("_attempt", "_late")

    def __init__(self) -> None:
        self._attempt: asyncio.Future[ResultT] | None = None
        self._late: Callable[[asyncio.Future[ResultT]], None] | None = None  # a reply between two attempts

    def next_attempt(self) -> asyncio.Future[ResultT]:
        """Return the future of a new attempt. It is already done if a reply has arrived since the last attempt."""
        self._attempt = asyncio.get_running_loop().create_future()
        if self._late is not None:
            self._late(self._attempt)
            self._late = None
        return self._attempt

    def arrived(self, resolve: Callable[[asyncio.Future[ResultT]], None]) -> None:
        """Take a reply in the form of a function that sets the result or the error of a future."""
        if self._attempt is not None and not self._attempt.done():
            resolve(self._attempt)
        else:
            self._late = resolve
