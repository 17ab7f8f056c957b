"""What a download hears of a holder that sends its pieces to many at once."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from .._cid import Cid
from ._codec import Heard, Shared, read_shared, shared_subject
from ._congestion_window import Meter

if TYPE_CHECKING:
    from ...messaging._bus import Bus
    from ...transports._interface import Headers, Subscription

MOST_HOLDERS = 64
"""Holders whose positions are remembered."""


class Ear:
    """One download's.

    Args:
        bus: its node's.
        root: the content.
        take: called with each piece and its bytes.
    """

    def __init__(self, bus: Bus, root: Cid, take: Callable[[Shared, bytes], None]) -> None:
        self._take = take
        self._heard: dict[str, int] = {}
        self._told: dict[str, Heard] = {}
        self._loop = bus.loop
        self._meter = Meter(bus.loop.time())
        pattern = shared_subject(bus.subjects, root)
        self._subscription: Subscription | None = bus.transport.subscribe(pattern, self._receive)

    def close(self) -> None:
        """Listens no more."""
        if self._subscription is not None:
            self._subscription.unsubscribe()
            self._subscription = None

    def tell(self, inbox: str) -> Heard | None:
        """What to tell a holder in a request; None when this node does not listen."""
        if self._subscription is None:
            return None
        told = self._told[inbox] = Heard(self._heard.get(inbox, 0), self._meter.room)
        return told

    def behind(self, inbox: str) -> bool:
        """Whether a holder should hear how far this node is, though nothing is to be asked for."""
        told = self._told.get(inbox)
        if self._subscription is None or told is None:
            return False
        return self._heard.get(inbox, 0) - told.position > told.room // 4

    def _receive(self, subject: str, data: bytes, reply: str, headers: Headers | None) -> None:
        shared = read_shared(subject, data)
        if shared is None or (shared.inbox not in self._heard and len(self._heard) >= MOST_HOLDERS):
            return
        self._heard[shared.inbox] = max(shared.position, self._heard.get(shared.inbox, 0))
        self._meter.add(len(data), self._loop.time())
        self._take(shared, data)
