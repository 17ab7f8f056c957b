"""Distinguish the redelivery of a durable event from a replayed copy. This module does no I/O.

This is step 5 of replay protection, which `_replay_protection` explains. A delivery has a number, which its sender
signed, and a *place*, which is its position in the log. `Claims.look` compares both with the known claims::

    number           place      verdict
    new                         FIRST: claim this place, then handle the event
    claimed          the same   AGAIN: a redelivery, as after a crash; handle it
    claimed          different  COPY: somebody stored the event again; refuse it
    completed                   DONE: refuse it
    out of window               OLD: refuse it

The state consists of a `ReplayWindow` and the places of the numbers that are claimed but not completed. A number that
has arrived and has no place is completed.

`SharedClaims` combines the claims of all nodes of a consumer, by two rules. A number is taken if any node reports it as
taken. A node handles an event only if its own record claims the event at that place, and it has read all claims that
other nodes stored before that record. A node that lies or retracts a claim can therefore withhold an event, as it could
by consuming the event. It cannot cause an event to be handled from two places.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from itertools import chain
from struct import Struct, error, pack

from ..errors import StorageFailed
from ._replay_protection import WINDOW, ReplayWindow

MAX_OPEN = 16384
"""The maximum number of claimed but uncompleted events in one stream."""
_HEAD = Struct(">BQHI")
_PAIR = Struct(">QQ")
_VERSION = 1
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

    __slots__ = ("_window", "open")

    def __init__(self) -> None:
        self._window: ReplayWindow | None = None
        self.open: dict[int, int] = {}

    def look(self, number: int, place: int) -> ClaimVerdict:
        """Return the verdict on a delivery of this number from this place in the log, without changing anything."""
        claimed = self.open.get(number)
        if claimed is not None:
            return ClaimVerdict.AGAIN if claimed == place else ClaimVerdict.COPY
        window = self._window
        if window is not None and number <= window.highest:
            back = window.highest - number
            if back >= WINDOW:
                return ClaimVerdict.OLD
            if not window.missing >> back & 1:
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

    def take(self, number: int, place: int) -> None:
        """Claim a place for a number."""
        self._came(number)
        self.open[number] = place

    def complete(self, number: int, place: int) -> None:
        """Close the claim of a handled event, so that its number counts as completed."""
        if self.open.get(number) == place:
            del self.open[number]
            window = self._window
            if window is None or window.missing or number > window.highest:  # It may be another node's claim.
                self._came(number)

    def take_completed(self, number: int) -> None:
        """Do `take` and `complete` in one step, for a claim that is stored atomically with the reader's position."""
        self.open.pop(number, None)
        self._came(number)

    def withdraw(self, number: int) -> None:
        """Treat another node's open claim as if it had not been made. The result cannot be serialized."""
        del self.open[number]
        if self._window is not None and 0 <= (back := self._window.highest - number) < WINDOW:
            self._window.missing |= 1 << back

    def _came(self, number: int) -> None:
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
        head = _HEAD.pack(_VERSION, window.highest, len(missing), len(self.open))
        return b"".join((head, missing, pack(f">{2 * len(self.open)}Q", *chain.from_iterable(self.open.items()))))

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
            claims.open = dict(_PAIR.iter_unpack(rest))
        except error as wrong:
            raise StorageFailed(f"the stored claims of a durable stream can't be read: {wrong}") from None
        whole = len(claims.open) == count <= MAX_OPEN and not window.missing >> WINDOW | window.missing & 1
        if not highest:
            whole = whole and count and not window.missing
        if version != _VERSION or not whole:
            raise StorageFailed(
                "the stored claims of a durable stream can't be read: they are incomplete, or have another version"
            )
        claims._window = window if highest else None
        return claims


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

    __slots__ = ("_others", "changed", "own")

    def __init__(self, own: Claims, others: Iterable[Claims] = ()) -> None:
        self.own = own
        self.changed = False
        self._others = tuple(others)
        for other in self._others:
            for number in own.open.keys() - other.open.keys():
                if number <= own.highest and other.look(number, place := own.open[number]) in _OVER:
                    own.complete(number, place)
        # The other nodes have mostly adopted the same claims, and each claim needs only one verdict.
        for number, place in dict.fromkeys(chain.from_iterable(other.open.items() for other in self._others)):
            if number not in own.open and len(own.open) < MAX_OPEN and self.look(number, place) is ClaimVerdict.AGAIN:
                own.open[number] = place
                self.changed = True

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


_OVER = (ClaimVerdict.DONE, ClaimVerdict.OLD)
_TAKEN = (*_OVER, ClaimVerdict.COPY, ClaimVerdict.AGAIN)
"""The precedence of verdicts when the nodes disagree."""
