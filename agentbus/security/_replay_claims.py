"""Distinguish the redelivery of a durable event from a replayed copy. This module does no I/O.

This is step 5 of replay protection, which `_replay_protection` explains. A delivery has a number, which its sender
signed, and a *place*, which is its position in the log. `Claims.look` compares both with the known claims::

    number           place      verdict
    new                         FIRST: claim this place, then handle the event
    claimed          the same   AGAIN: a redelivery, as after a crash; handle it
    claimed          different  COPY: somebody stored the event again; refuse it
    completed                   DONE: refuse it
    forgotten                   OLD: refuse it

The state consists of a `ReplayWindow`, the `Gaps` below it, and the places of the numbers that are claimed but not
completed. A number that has arrived and has no place is completed.

`SharedClaims` combines the claims of all nodes of a consumer, by two rules. A number is taken if any node reports it as
taken. A node handles an event only if its own record claims the event at that place, and it has read all claims that
other nodes stored before that record. A node that lies or retracts a claim can therefore withhold an event, as it could
by consuming the event. It cannot cause an event to be handled from two places.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from itertools import chain
from struct import Struct, error, pack

from ..errors import StorageFailed
from ._replay_gaps import MAX_GAPS, Gaps, missing_within
from ._replay_protection import WINDOW, ReplayWindow

MAX_OPEN = 16384
"""The maximum number of claimed but uncompleted events in one stream."""
_HEAD = Struct(">BQHI")
_PAIR = Struct(">QQ")
_VERSION = 1
_VERSION_WITH_GAPS = 2
"""The open claims are followed by the pair (0, `Gaps.forgotten`), and by the start and the length of each gap."""
_NOTHING = ReplayWindow(0)


class ClaimVerdict(Enum):
    """The verdict on a delivery."""

    FIRST = "it has come for the first time"
    AGAIN = "it is delivered again"
    DONE = "it was completed before"
    COPY = "it is a copy of an event at another position in the log"
    OLD = "it was overtaken by more frames than are remembered, or has come before"
    FULL = "too many earlier events are not completed"
    CONTESTED = "nodes have claimed it at different positions in the log, and none has conceded yet"
    FORGOTTEN = "it was issued before the oldest remembered stream of its sender"


FIRST = ClaimVerdict.FIRST
"""The usual verdict."""


class Claims:
    """One node's claims on the events of one stream, at one consumer.

    Attributes:
        open: Maps each claimed but uncompleted number to its place in the log.
    """

    __slots__ = ("_gaps", "_window", "open")

    def __init__(self) -> None:
        self._window: ReplayWindow | None = None
        self._gaps: Gaps | None = None  # Without gaps, all numbers below the window are forgotten.
        self.open: dict[int, int] = {}

    def look(self, number: int, place: int) -> ClaimVerdict:
        """Return the verdict on a delivery of this number from this place in the log, without changing anything."""
        claimed = self.open.get(number)
        if claimed is not None:
            return ClaimVerdict.AGAIN if claimed == place else ClaimVerdict.COPY
        window = self._window
        if window is not None and number <= window.highest:
            back = window.highest - number
            if back < WINDOW:
                is_missing = window.missing >> back & 1
            elif self._gaps is None or number <= self._gaps.forgotten:
                return ClaimVerdict.OLD
            else:
                is_missing = number in self._gaps
            if not is_missing:
                return ClaimVerdict.DONE
        return ClaimVerdict.FULL if len(self.open) >= MAX_OPEN else FIRST

    def claim(self, number: int, place: int) -> ClaimVerdict:
        """Return the verdict on a delivery. The first delivery of a number claims its place."""
        found = self.look(number, place)
        if found is ClaimVerdict.FIRST:
            self.take(number, place)
        return found

    @property
    def highest(self) -> int:
        """The highest number that has been taken, or 0."""
        return self._window.highest if self._window is not None else 0

    @property
    def gap_bytes(self) -> int:
        """The part of the serialized size that the gaps take."""
        return _PAIR.size * len(self._gaps.ranges) if self._gaps is not None else 0

    def take(self, number: int, place: int) -> None:
        """Claim a place for a number."""
        self._came(number)
        self.open[number] = place

    def complete(self, number: int, place: int) -> None:
        """Close the claim of a handled event, so that its number counts as completed."""
        if self.open.get(number) == place:
            del self.open[number]
            window = self._window
            if window is None or window.missing or not 0 <= window.highest - number < WINDOW:
                self._came(number)  # It may be another node's claim.

    def take_in_order(self, number: int, place: int | None = None) -> None:
        """Like `take`, for a claim that is stored with the reader's position. Without a place, the event is completed.

        Such a reader follows the order of the log, and sees only a part of the numbers, so it keeps no gaps.
        """
        if place is None:
            self.open.pop(number, None)
        else:
            self.open[number] = place
        self._gaps = None
        self._move_window(number)

    def withdraw(self, number: int) -> None:
        """Treat another node's open claim as if it had not been made. The result cannot be serialized."""
        del self.open[number]
        if self._window is not None and 0 <= (back := self._window.highest - number) < WINDOW:
            self._window.missing |= 1 << back
        elif self._gaps is not None and self._gaps.forgotten < number <= self.highest:
            self._gaps.add(range(number, number + 1))

    def close_gaps(self, others: Iterable[Claims], kept: Iterable[int]) -> None:
        """Close the gaps that other nodes have taken, except for the numbers in `kept`."""
        if (gaps := self._gaps) is None or not gaps.ranges:
            return
        kept = [number for number in kept if number in gaps]
        for other in others:
            common = set(other._gaps.ranges if other._gaps else ())  # Permanent gaps must not cost much time.
            parts = ((gap,) if gap in common else other._untaken(gap) for gap in gaps.ranges)
            gaps.ranges = [*filter(None, chain.from_iterable(parts))]
        for number in kept:
            gaps.add(range(number, number + 1))

    def _untaken(self, span: range) -> Iterator[range]:
        """Yield the parts of a span that are missing, forgotten or still to come. A part may be empty."""
        window = self._window or _NOTHING
        lowest = window.highest - WINDOW + 1
        gaps = self._gaps or Gaps(lowest - 1)
        yield range(span.start, min(span.stop, gaps.forgotten + 1))
        yield from gaps.within(span)
        inside = range(max(span.start, lowest), min(span.stop, window.highest + 1))
        yield from missing_within(inside, window.highest, window.missing)
        yield range(max(span.start, window.highest + 1), span.stop)

    def _came(self, number: int) -> None:
        window = self._window or _NOTHING
        ahead = number - window.highest
        if ahead <= -WINDOW and self._gaps is not None:
            self._gaps.remove(number)
        elif ahead > 0 and number > WINDOW:
            if self._gaps is None:
                self._gaps = Gaps(max(0, window.highest - WINDOW))
            if ahead > WINDOW or window.missing.bit_length() + ahead > WINDOW:
                for gap in [*self._untaken(range(max(1, window.highest - WINDOW + 1), number - WINDOW + 1))]:
                    if gap:
                        self._gaps.add(gap)
        self._move_window(number)

    def _move_window(self, number: int) -> None:
        if self._window is None:
            self._window = ReplayWindow(number)
        else:
            self._window.take(number)

    def to_bytes(self) -> bytes:
        """Serialize for storage. The result is empty before the first claim."""
        window = self._window or _NOTHING
        if window is _NOTHING and not self.open:
            return b""
        missing = window.missing.to_bytes((window.missing.bit_length() + 7) // 8, "big")
        version, pairs = _VERSION, [*self.open.items()]
        if (gaps := self._gaps) is not None:
            gaps.trim()
            version = _VERSION_WITH_GAPS
            pairs += [(0, gaps.forgotten), *((gap.start, gap.stop - gap.start) for gap in gaps.ranges)]
        head = _HEAD.pack(version, window.highest, len(missing), len(self.open))
        return b"".join((head, missing, pack(f">{2 * len(pairs)}Q", *chain.from_iterable(pairs))))

    @classmethod
    def from_bytes(cls, kept: bytes) -> Claims:
        """Parse the result of `to_bytes`. Invalid data raises `StorageFailed`, because it must not count as "no
        claims"."""
        claims = cls()
        if not kept:
            return claims
        try:
            version, highest, size, count = _HEAD.unpack_from(kept)
            rest = kept[_HEAD.size + size :]
            window = ReplayWindow(highest)
            window.missing = int.from_bytes(kept[_HEAD.size : _HEAD.size + size], "big")
            pairs = [*_PAIR.iter_unpack(rest)]
        except error as wrong:
            raise StorageFailed(f"the stored claims of a durable stream can't be read: {wrong}") from None
        claims.open = dict(pairs[:count])
        claims._gaps = _parse_gaps(pairs[count:], highest)
        whole = len(claims.open) == count <= MAX_OPEN and not window.missing >> WINDOW | window.missing & 1
        if not highest:
            whole = whole and count and not window.missing
        if version != (_VERSION_WITH_GAPS if pairs[count:] else _VERSION) or not whole:
            raise StorageFailed(
                "the stored claims of a durable stream can't be read: they are incomplete, or have another version"
            )
        claims._window = window if highest else None
        return claims


def _parse_gaps(pairs: list[tuple[int, int]], highest: int) -> Gaps | None:
    if not pairs:
        return None
    gaps = Gaps(pairs[0][1], [range(start, start + length) for start, length in pairs[1:]])
    bounds = [gaps.forgotten + 1, *chain.from_iterable((gap.start, gap.stop) for gap in gaps.ranges)]
    if len(gaps.ranges) > MAX_GAPS or bounds != sorted(bounds) or bounds[-1] > highest - WINDOW + 1:
        raise StorageFailed("the stored claims of a durable stream can't be read: their gaps are invalid")
    return gaps


class SharedClaims:
    """The claims of all nodes on one stream, at one consumer.

    This node adopts the open claims of the other nodes, so that it does not treat their uncompleted events as old.

    Args:
        own: This node's stored claims.
        others: The stored claims of the other nodes.

    Attributes:
        own: This node's current claims.
        changed: Whether `own` has unsaved claims, which must be stored before an event is handled.
    """

    __slots__ = ("_others", "_unadopted", "changed", "own")

    def __init__(self, own: Claims, others: Iterable[Claims] = ()) -> None:
        self.own = own
        self.changed = False
        self._others = tuple(others)
        self._unadopted: list[int] = []  # the open claims of other nodes that `own` lacks
        for other in self._others:
            for number in own.open.keys() - other.open.keys():
                if number <= own.highest and other.look(number, place := own.open[number]) in _OVER:
                    own.complete(number, place)
        # The other nodes have mostly adopted the same claims, and each claim needs only one verdict.
        for number, place in dict.fromkeys(chain.from_iterable(other.open.items() for other in self._others)):
            if number in own.open or (verdict := self.look(number, place)) is ClaimVerdict.DONE:
                continue
            if verdict is ClaimVerdict.AGAIN and len(own.open) < MAX_OPEN:
                own.open[number] = place
                self.changed = True
            else:
                self._unadopted.append(number)

    def look(self, number: int, place: int) -> ClaimVerdict:
        """Return the verdict on a delivery from the claims of all nodes, without changing anything."""
        found = self.own.look(number, place)
        for other in self._others:
            theirs = other.look(number, place)
            if theirs is not FIRST and theirs is not found:
                found = next((verdict for verdict in _TAKEN if verdict in (found, theirs)), found)
        return found

    def claim(self, number: int, place: int) -> ClaimVerdict:
        """Return the verdict on a delivery. The first delivery of a number to any node claims its place."""
        found = self.look(number, place)
        if found is ClaimVerdict.FIRST:
            self.take(number, place)
        return found

    def take(self, number: int, place: int) -> None:
        """Claim a place for a number that `look` has found to be new."""
        self.own.take(number, place)
        self.changed = True

    def close_gaps(self) -> None:
        """Keep only the gaps that no node has taken. Otherwise, the events of other nodes would displace them."""
        self.own.close_gaps(self._others, self._unadopted)


_OVER = (ClaimVerdict.OLD, ClaimVerdict.DONE)
_TAKEN = (*_OVER, ClaimVerdict.COPY, ClaimVerdict.AGAIN)
"""The precedence of verdicts when the nodes disagree. A claim that another node has forgotten is closed without having
been handled, so `OLD` must come first."""
