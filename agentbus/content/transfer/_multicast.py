"""Multicast: one upload serves all nodes that download the same content at the same time.

Receivers of the same content request mostly the same pieces. The first request for a piece makes the holder publish it
to all receivers, so the others have it before their own requests arrive. Each request acknowledges the receiver's
position in the stream. The holder therefore knows what is still in flight to each receiver, and waits for receivers
that are slightly behind. A much slower receiver has to leave the multicast.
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
    from ..._lowlevel import Bus
    from ...transports._interface import Headers, Subscription


MOST_HOLDERS = 64
"""The maximum number of holders whose positions are tracked."""


BEHIND_S = 1.0
"""Seconds for which one receiver may hold up the others."""
GONE_S = 3.0
"""Seconds without a request after which a receiver is dropped."""
REMEMBERED = 1 << 16
"""The number of blocks for which the multicast pieces are remembered."""


class DeliveryMode(Enum):
    """How a requested piece is delivered."""

    ALONE = auto()
    """Send the piece only to the requester."""
    ALL = auto()
    """Publish the piece to all receivers."""
    SENT = auto()
    """Send nothing, because the piece is already in flight."""
    WAIT = auto()
    """A receiver is behind, so try again soon."""


@dataclass(slots=True)
class MulticastSubscriber:
    """The holder's view of one multicast receiver.

    Attributes:
        since: The position of the stream when the receiver joined.
        ack_position: The position that the receiver has acknowledged.
        room: How far beyond `ack_position` the holder may send.
        acked_s: The time of the last acknowledgement.
        behind_s: The time since which the receiver has held up the others, or 0.0.
    """

    since: int
    ack_position: int
    room: int
    acked_s: float
    behind_s: float = 0.0


class MulticastSender:
    """Decides which pieces of one item a holder sends by multicast. It does no I/O.

    Attributes:
        sent: The position of the stream, which is the number of bytes sent so far.
    """

    def __init__(self) -> None:
        self.sent = 0
        self._listeners: dict[str, MulticastSubscriber] = {}
        self._pieces: dict[Cid, list[tuple[int, int]]] = {}

    def __len__(self) -> int:
        return len(self._listeners)

    def tell(self, receiver: str, ack_position: int, room: int, now: float) -> None:
        """Register a receiver, or record its acknowledgement."""
        listener = self._listeners.get(receiver)
        if listener is None:
            self._listeners[receiver] = MulticastSubscriber(self.sent, self.sent, room, now)
            return
        listener.ack_position = max(listener.ack_position, min(ack_position, self.sent))
        listener.room = room
        listener.acked_s = now

    def leave(self, receiver: str) -> None:
        """Remove a receiver from the multicast."""
        self._listeners.pop(receiver, None)

    def way(self, receiver: str, piece: Piece, acked: int, now: float, ahead: int = 0) -> DeliveryMode:
        """Decide how to deliver a piece to a receiver.

        Args:
            acked: The receiver's position when it requested the piece. Everything multicast after that position was
                still in flight.
            ahead: The bytes that will be multicast before this piece.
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
            if oldest > max(acked, asker.since):
                return DeliveryMode.SENT
            if sum(listener.since >= oldest for listener in self._listeners.values()) < 2:
                return DeliveryMode.ALONE  # No other late receiver lacks the piece.
        held_up = False
        for other, listener in list(self._listeners.items()):
            if now - listener.acked_s > GONE_S:
                del self._listeners[other]
            elif self.sent + ahead - listener.ack_position <= listener.room:
                listener.behind_s = 0.0
            else:
                listener.behind_s = listener.behind_s or now
                held_up = True
        return DeliveryMode.WAIT if held_up else DeliveryMode.ALL

    def slow(self, now: float) -> list[str]:
        """Return the receivers that have held up the others for too long. They are waited for until they leave."""
        return [
            receiver
            for receiver, listener in self._listeners.items()
            if listener.behind_s and now - listener.behind_s > BEHIND_S
        ]

    def share(self, piece: Piece, size: int) -> int:
        """Record that a piece of a block of `size` bytes is multicast. Return the position after the piece."""
        self.sent += min(piece.length, size - piece.at)
        # The last piece also covers requests beyond the end.
        covered = piece.length if piece.at + piece.length < size else MAX_BLOCK
        new = units(piece.at, covered)
        before = self._pieces.pop(piece.cid, ())
        if len(self._pieces) >= REMEMBERED:
            del self._pieces[next(iter(self._pieces))]
        kept = [(mask & ~new, position) for mask, position in before if mask & ~new]
        self._pieces[piece.cid] = [*kept, (new, self.sent)]
        return self.sent


class MulticastReceiver:
    """Receives the multicast pieces for one download, and tracks its position in each holder's stream.

    Args:
        root: The address of the content.
        take: Called with each piece and its bytes.
    """

    def __init__(self, bus: Bus, root: Cid, take: Callable[[MulticastPiece, bytes], None]) -> None:
        self._take = take
        self._positions: dict[str, int] = {}
        self._last_acks: dict[str, MulticastAck] = {}
        self._loop = bus.loop
        self._meter = MulticastWindow(bus.loop.time())
        pattern = shared_subject(bus.subjects, root)
        self._subscription: Subscription | None = bus.transport.subscribe(pattern, self._receive)

    def close(self) -> None:
        """Unsubscribe from the multicast."""
        if self._subscription is not None:
            self._subscription.unsubscribe()
            self._subscription = None

    def tell(self, inbox: str) -> MulticastAck | None:
        """Return the acknowledgement for a request to a holder, or None after `close`."""
        if self._subscription is None:
            return None
        ack = self._last_acks[inbox] = MulticastAck(self._positions.get(inbox, 0), self._meter.room)
        return ack

    def behind(self, inbox: str) -> bool:
        """Return whether a holder needs an acknowledgement even though there is nothing to request."""
        last_ack = self._last_acks.get(inbox)
        if self._subscription is None or last_ack is None:
            return False
        return self._positions.get(inbox, 0) - last_ack.position > last_ack.room // 4

    def _receive(self, subject: str, data: bytes, reply: str, headers: Headers | None) -> None:
        shared = read_shared(subject, data)
        if shared is None or (shared.inbox not in self._positions and len(self._positions) >= MOST_HOLDERS):
            return
        self._positions[shared.inbox] = max(shared.position, self._positions.get(shared.inbox, 0))
        self._meter.add(len(data), self._loop.time())
        self._take(shared, data)
