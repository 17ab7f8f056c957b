"""One upload for many receivers: what a holder sends to all that listen, to one alone, or not again. Pure.

Receivers of the same content ask for much the same pieces. The first one that asks for a piece makes the holder send it
to all, so the others have it before their request comes. Each request says how far its sender has heard. So the holder
knows what is still on its way to whom, and waits for those that are a little behind. One that is much slower than the
others has to leave.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING

from .._cid import MAX_BLOCK, Cid
from ._codec import MulticastAck, MulticastPiece, read_shared, shared_subject
from ._congestion_window import MulticastWindow
from ._model import Piece, units

if TYPE_CHECKING:
    from ...messaging._bus import Bus
    from ...transports._interface import Headers, Subscription


MOST_HOLDERS = 64
"""Holders whose positions are remembered."""


BEHIND_S = 1.0
"""Seconds for which one listener may hold up the others."""
GONE_S = 3.0
"""Seconds without a word after which a listener is not counted any more."""
REMEMBERED = 1 << 16
"""Blocks of which is known what was sent to all."""


class DeliveryMode(Enum):
    """What to do with a piece that somebody asks for."""

    ALONE = auto()
    """Send it to who asks."""
    ALL = auto()
    """Send it to all that listen."""
    SENT = auto()
    """Nothing: it is on its way."""
    WAIT = auto()
    """Somebody is behind: ask again soon."""


@dataclass(slots=True)
class MulticastSubscriber:
    """A receiver that hears what is sent to all.

    Attributes:
        since: what had been sent when it came.
        heard: how far it has heard.
        room: how far beyond that the holder may go on.
        told_s: when it has told.
        behind_s: since when it has held up the others; 0.0: it does not.
    """

    since: int
    heard: int
    room: int
    told_s: float
    behind_s: float = 0.0


class MulticastSender:
    """What a holder sends of one content to all that listen.

    Attributes:
        sent: the bytes so far.
    """

    def __init__(self) -> None:
        self.sent = 0
        self._listeners: dict[str, MulticastSubscriber] = {}
        self._pieces: dict[Cid, list[tuple[int, int]]] = {}

    def __len__(self) -> int:
        return len(self._listeners)

    def tell(self, receiver: str, heard: int, room: int, now: float) -> None:
        """A receiver listens, and tells how far it has heard."""
        listener = self._listeners.get(receiver)
        if listener is None:
            self._listeners[receiver] = MulticastSubscriber(self.sent, self.sent, room, now)
            return
        listener.heard = max(listener.heard, min(heard, self.sent))
        listener.room = room
        listener.told_s = now

    def leave(self, receiver: str) -> None:
        """A receiver does not listen."""
        self._listeners.pop(receiver, None)

    def way(self, receiver: str, piece: Piece, heard: int, now: float, ahead: int = 0) -> DeliveryMode:
        """How a piece goes to a receiver.

        Args:
            heard: how far the receiver had heard when it asked for the piece. What was sent to all since then was on
                its way to it.
            ahead: bytes that are about to be sent to all before it.
        """
        asker = self._listeners.get(receiver)
        if asker is None or piece.alone or len(self._listeners) < 2:
            return DeliveryMode.ALONE
        missing = units(piece.at, piece.length)
        oldest = self.sent
        for mask, position in reversed(self._pieces.get(piece.cid, ())):
            if missing & mask:
                missing &= ~mask
                oldest = position
        if not missing:
            if oldest > max(heard, asker.since):
                return DeliveryMode.SENT
            if sum(listener.since >= oldest for listener in self._listeners.values()) < 2:
                return DeliveryMode.ALONE  # else others who came late lack it, too
        held_up = False
        for other, listener in list(self._listeners.items()):
            if now - listener.told_s > GONE_S:
                del self._listeners[other]
            elif self.sent + ahead - listener.heard <= listener.room:
                listener.behind_s = 0.0
            else:
                listener.behind_s = listener.behind_s or now
                held_up = True
        return DeliveryMode.WAIT if held_up else DeliveryMode.ALL

    def slow(self, now: float) -> list[str]:
        """The listeners that have held up the others for too long. They have to leave, and are waited for until they
        do."""
        return [
            receiver
            for receiver, listener in self._listeners.items()
            if listener.behind_s and now - listener.behind_s > BEHIND_S
        ]

    def share(self, piece: Piece, size: int) -> int:
        """A piece is sent to all, of a block of `size` bytes. Returns its position: the bytes that were sent by then,
        itself included."""
        self.sent += min(piece.length, size - piece.at)
        covered = piece.length if piece.at + piece.length < size else MAX_BLOCK  # nothing is beyond its end
        new = units(piece.at, covered)
        before = self._pieces.pop(piece.cid, ())
        if len(self._pieces) >= REMEMBERED:
            del self._pieces[next(iter(self._pieces))]
        kept = [(mask & ~new, position) for mask, position in before if mask & ~new]
        self._pieces[piece.cid] = [*kept, (new, self.sent)]
        return self.sent


class MulticastReceiver:
    """One download's.

    Args:
        bus: its node's.
        root: the content.
        take: called with each piece and its bytes.
    """

    def __init__(self, bus: Bus, root: Cid, take: Callable[[MulticastPiece, bytes], None]) -> None:
        self._take = take
        self._heard: dict[str, int] = {}
        self._told: dict[str, MulticastAck] = {}
        self._loop = bus.loop
        self._meter = MulticastWindow(bus.loop.time())
        pattern = shared_subject(bus.subjects, root)
        self._subscription: Subscription | None = bus.transport.subscribe(pattern, self._receive)

    def close(self) -> None:
        """Listens no more."""
        if self._subscription is not None:
            self._subscription.unsubscribe()
            self._subscription = None

    def tell(self, inbox: str) -> MulticastAck | None:
        """What to tell a holder in a request; None when this node does not listen."""
        if self._subscription is None:
            return None
        told = self._told[inbox] = MulticastAck(self._heard.get(inbox, 0), self._meter.room)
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
