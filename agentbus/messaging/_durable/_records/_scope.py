"""Groups the records of one consumer or one entity, and finds out whether a predecessor has left any.

A broker's consumer counts deliveries, so a worker knows which events may have a record. An entity continues from
a stored position instead, and would have to read a record for each event after a takeover. It lists the records of its
scope once, and that list is nearly always empty.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ..._bus import Bus
from ._codec import DEFAULT_RECEIPT_S
from ._notices import PublishingNotices
from ._stream import RecordStream

LIVE_TTL_S = DEFAULT_RECEIPT_S + 3600.0
"""Nothing shows that a request or a job will not be repeated. But its caller stops once a receipt may have expired."""
CLOCK_MARGIN_S = 3600.0


@dataclass(slots=True)
class RecordScope:
    """Where some work stores its records.

    Attributes:
        token: The token before the address in their subjects.
        is_live: Whether the work consists of requests or jobs. Their records expire, and need no JetStream.
        notices: Set for a durable handler.
        secret: Returns a string that only the possible successors know, if the origin is known to more members.
        has_written: Whether this process has stored such a record. Only an entity reads it.
    """

    token: str
    is_live: bool = False
    notices: PublishingNotices | None = None
    secret: Callable[[], Awaitable[str]] | None = None
    has_written: bool = False


REQUESTS = RecordScope("requests", is_live=True)
"""The scope of all jobs, and of the requests to agents other than entities."""


class InheritedRecords:
    """The records that were in a scope when this process took its work over, which must be the time of this call.

    Attributes:
        until_s: No predecessor has handled work that was stored, or became due, after this Unix time.
    """

    def __init__(self, bus: Bus, scope: RecordScope) -> None:
        self._stream = bus.shared(RecordStream)
        self._scope = scope
        self._tokens: frozenset[str] | None = None
        self._listing = asyncio.Lock()
        self.until_s = bus.clock_us() / 1e6 + CLOCK_MARGIN_S
        self.is_empty = False

    @property
    def is_listed(self) -> bool:
        return self._tokens is not None

    async def has_any(self) -> bool:
        """List the records unless that has been done, and return whether there are any."""
        async with self._listing:
            if self._tokens is None:
                self._tokens = await self._list()
                self.is_empty = not self._tokens
        return not self.is_empty

    def may_include(self, address: str) -> bool:
        """After `has_any`, return whether the work with this address may have a record."""
        assert self._tokens is not None
        return self._scope.is_live or address in self._tokens

    async def _list(self) -> frozenset[str]:
        pattern = self._stream.subject("*", "calls", self._scope.token, ">")
        if self._scope.is_live:  # The records of a whole day are too many for a list.
            subjects = [newest.subject] if (newest := await self._stream.last(pattern)) else []
        else:
            subjects = await self._stream.subjects(pattern)
        return frozenset(subject.split(".")[5] for subject in subjects)
