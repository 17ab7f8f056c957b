"""Recognizes the copies of a dead letter, so that operators see and retry each failed event once.

A process can die after it has stored a letter, and before it has acknowledged the event. Its successor then stores the
letter again. The writer cannot prevent that, because members may not read the letters, and an id that the successor can
derive would let any member suppress the letter. The reader therefore treats all copies as one letter.
"""

from __future__ import annotations

from hashlib import blake2s
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .._bus import Bus
    from ._dead_letters import DeadLetter

INDEX_S = 300.0
"""Seconds after which an index is built again, so that it forgets the letters that other nodes have removed."""


def identity_of(letter: DeadLetter) -> bytes:
    """Return a digest that only the copies of a letter share.

    A retried event has a new sequence number, so its next letter is no copy. The headers name the key of an entity.
    """
    # The letters of older releases lack the storage time, and a restored log uses its sequence numbers again.
    time_s = letter.stored_s or letter.number
    fields = letter.consumer, letter.subject, letter.sequence, time_s, sorted(letter.headers.items())
    return blake2s(repr(fields).encode() + letter.body, digest_size=16).digest()


class LetterIndex:
    """The numbers of the letters by their `identity_of`. It spares a series of retries from reading all letters again.

    Attributes:
        last: The number up to which all letters were added.
    """

    def __init__(self) -> None:
        self.last = 0
        self._numbers: dict[bytes, list[int]] = {}

    def add(self, letter: DeadLetter) -> None:
        """Add the next letter of the stream."""
        if letter.number > self.last:
            self.last = letter.number
            self._numbers.setdefault(identity_of(letter), []).append(letter.number)

    def has_missed(self, letter: DeadLetter) -> bool:
        """Return whether the index covers a letter's number but lacks the letter. A restored stream reuses numbers."""
        return letter.number <= self.last and letter.number not in self._numbers.get(identity_of(letter), ())

    def others(self, letter: DeadLetter) -> list[int]:
        """Return the numbers of a letter's copies, which may have been dropped meanwhile."""
        return [number for number in self._numbers.get(identity_of(letter), ()) if number != letter.number]

    def remove(self, letter: DeadLetter) -> None:
        """Forget a letter and its copies."""
        self._numbers.pop(identity_of(letter), None)


class SharedLetterIndex:
    """A node's `LetterIndex`, shared by all objects that `Node.dead_letters` returns. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._now = bus.loop.time
        self._index = LetterIndex()
        self._created_s = self._now()

    def index_for(self, letter: DeadLetter) -> LetterIndex:
        """Return an index that either contains this stored letter, or has not read that far yet."""
        if self._index.has_missed(letter) or self._now() > self._created_s + INDEX_S:
            self._index = LetterIndex()
            self._created_s = self._now()
        return self._index

    def remove(self, letter: DeadLetter) -> None:
        """See `LetterIndex.remove`."""
        self._index.remove(letter)
