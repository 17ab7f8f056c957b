"""The nodes that have some content. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

from ._block_assembly import PartialBlock
from ._congestion_window import CongestionWindow
from ._model import Piece

NOBODY = ("?",)
"""No agent and no role is called so."""


AT_ONCE = 8
"""Holders that are asked at once."""
KNOWN = 64
"""Holders that are remembered."""


@dataclass(slots=True)
class PendingPiece:
    """A piece that was asked for.

    Attributes:
        part: its block.
        piece: which.
        asked_s: when.
        came: the bytes that the holder had sent by then.
        full: whether the holder's window was full then.
    """

    part: PartialBlock
    piece: Piece
    asked_s: float
    came: int
    full: bool = False


class Source:
    """One holder.

    Attributes:
        inbox: where it hears requests.
        store: the id of the store from which it takes blocks.
        pace: how much it may have on its way here.
        asked: the pieces that have not come, by number.
        parts: blocks that are asked of it, and of which pieces are left to ask for.
        number: that of the next piece.
        heard_s: when something came from it.
        answered_s: when the newest piece was asked for that has come to this node alone.
        probe: bytes of a late piece that is to be asked for again, whatever else is on its way; 0: none.
        probed_s: when that was last so.
        late_s: when the first piece was asked for of which that was so since something came.
    """

    __slots__ = (
        "answered_s",
        "asked",
        "heard_s",
        "inbox",
        "late_s",
        "number",
        "pace",
        "parts",
        "probe",
        "probed_s",
        "store",
    )

    def __init__(self, inbox: str, store: str, now: float, number: int = 1) -> None:
        self.inbox = inbox
        self.store = store
        self.pace = CongestionWindow()
        self.asked: dict[int, PendingPiece] = {}
        self.parts: deque[PartialBlock] = deque()
        self.number = number
        self.heard_s = now
        self.answered_s = self.probed_s = self.late_s = 0.0
        self.probe = 0


class Sources:
    """All holders that have told that they have some content.

    Nodes that share a store read from one disk, so one of them is asked, and the others take its place if it goes.

    Attributes:
        false: the inboxes of those that sent false data.
    """

    def __init__(self) -> None:
        self._active: dict[str, Source] = {}
        self._spare: dict[str, str] = {}
        self.false: set[str] = set()
        self._number = 1  # those below were used: a holder that comes back may still answer what it was asked before

    def __iter__(self) -> Iterator[Source]:
        return iter(list(self._active.values()))

    def __len__(self) -> int:
        return len(self._active)

    def get(self, inbox: str) -> Source | None:
        """The holder of that inbox, if it is asked."""
        return self._active.get(inbox)

    def add(self, inbox: str, store: str, now: float) -> None:
        """A node has told that it has the content. One that sent false data is not asked again."""
        if inbox in self._active or inbox in self.false or len(self._spare) >= KNOWN:
            return
        self._spare[inbox] = store
        self._fill(now)

    def remove(self, inbox: str, now: float, *, false: bool = False) -> None:
        """Asks that node no more; with `false`, also if it tells again that it has the content."""
        source = self._active.pop(inbox, None)
        if source is not None:
            self._number = max(self._number, source.number)
        self._spare.pop(inbox, None)
        if false:
            self.false.add(inbox)
        self._fill(now)

    def _fill(self, now: float) -> None:
        stores = {source.store for source in self._active.values()}
        for inbox, store in list(self._spare.items()):
            if len(self._active) >= AT_ONCE:
                return
            if store not in stores:
                stores.add(store)
                del self._spare[inbox]
                self._active[inbox] = Source(inbox, store, now, self._number)


def common(some: tuple[str, ...], others: tuple[str, ...]) -> tuple[str, ...]:
    """The readers that are in both. Empty means every member of the realm, here as in a `Tree`."""
    if not some or not others:
        return some or others
    return tuple(name for name in some if name in others) or NOBODY
