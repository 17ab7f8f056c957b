"""Conflict-free replicated data types (CRDTs), and the hybrid logical clock that orders their writes.

A board is a map of items. Each item is a join-semilattice, and boards merge item by item, so merging in any order and
any number of times gives the same result. An update returns the changed item as its delta, and merging all deltas is
the same as merging the whole board. There are three kinds of item:

* `Note` is a last-writer-wins register under a key. The greater stamp wins, and a note without a value is a tombstone.
* `Tally` holds the totals that one writer has added to and subtracted from a counter. Both only grow, and
  the greater values win. The counter is the sum of all tallies (a PN-counter).
* `Retired` is a range of one writer's notes that were overwritten or deleted. Adjacent ranges are joined, so any number
  of deletions takes about one range for each writer and each remaining note.

Each item has a 64-bit fingerprint. A board keeps the XOR of all fingerprints, called the root, and the XOR for each of
`BUCKETS` buckets. Two boards with the same root are equal.

Reference: P. Almeida, A. Shoker, C. Baquero, "Delta state replicated data types", JPDC 111 (2018); M. Shapiro et al.,
"Conflict-free replicated data types", SSS 2011.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from operator import attrgetter
from typing import NamedTuple

Value = bytes | str | int | float | bool
"""The type of a note's value: bytes, a string, an integer that fits into 64 bits, a finite float or a bool."""
BUCKETS = 64
OVERHEAD = 64
"""The bytes that are added to an item's size for its numeric fields. They never need more on the wire."""
MAX_WHOLE = (1 << 63) - 1
MAX_LOGICAL = (1 << 32) - 1


class Stamp(NamedTuple):
    """A write's timestamp from a hybrid logical clock. The greater stamp counts as later.

    `wall_ms` is in milliseconds since 1970, the counter `logical` breaks ties, and `actor` names the writing
    `Blackboard` instance.
    """

    wall_ms: int
    logical: int
    actor: str


class Id(NamedTuple):
    """Identifies a note by its key, a tally by its counter and actor, and a range by its actor and first number."""

    name: str
    actor: str = ""
    first: int = 0


@dataclass(frozen=True)
class Note:
    """The latest value written under a key. A value of None marks a deletion.

    `serial` counts the values that the actor of the stamp has written, and is 0 in a deletion.
    """

    key: str
    stamp: Stamp
    value: Value | None
    serial: int = 0

    @property
    def id(self) -> Id:
        """The item's id on a board."""
        return Id(self.key)

    @cached_property
    def spelled(self) -> bytes:
        """The canonical encoding, which only equal items share."""
        wall_ms, logical, actor = self.stamp
        numbers = struct.pack(">QQQ", wall_ms, logical, self.serial)
        return _joined(b"n", self.key.encode(), numbers, actor.encode(), _spell(self.value))

    @property
    def weight(self) -> int:
        """The approximate size in bytes, an upper bound in messages."""
        return len(self.spelled) + OVERHEAD

    def merge(self, other: Note) -> Note:
        """Return the later of two notes with the same key.

        Between equal stamps, a deletion wins. Otherwise, the contents decide, which honest nodes never need.
        """
        return max(self, other, key=lambda note: (note.stamp, note.value is None, _spell(note.value), note.serial))


@dataclass(frozen=True)
class Tally:
    """The part of a counter that was contributed under one writer id.

    The writer `actor` has added `plus` and subtracted `minus` in total. The counter is the sum over its tallies. A
    writer id belongs to one `Blackboard` instance at a time, and is passed on at a graceful stop.
    """

    counter: str
    actor: str
    plus: int
    minus: int

    @property
    def id(self) -> Id:
        """The item's id on a board."""
        return Id(self.counter, self.actor)

    @cached_property
    def spelled(self) -> bytes:
        """The canonical encoding, which only equal items share."""
        return _joined(b"t", self.counter.encode(), self.actor.encode(), struct.pack(">QQ", self.plus, self.minus))

    @property
    def weight(self) -> int:
        """The approximate size in bytes, an upper bound in messages."""
        return len(self.spelled) + OVERHEAD

    def merge(self, other: Tally) -> Tally:
        """Return a tally with the larger `plus` and the larger `minus`."""
        return Tally(self.counter, self.actor, max(self.plus, other.plus), max(self.minus, other.minus))


@dataclass(frozen=True)
class Retired:
    """The notes of `actor` with the serial numbers from `first` to `last`, which were all overwritten or deleted."""

    actor: str
    first: int
    last: int

    @property
    def id(self) -> Id:
        """The item's id on a board."""
        return Id("", self.actor, self.first)

    @cached_property
    def spelled(self) -> bytes:
        """The canonical encoding, which only equal items share."""
        return _joined(b"r", self.actor.encode(), struct.pack(">QQ", self.first, self.last))

    @property
    def weight(self) -> int:
        """The approximate size in bytes, an upper bound in messages."""
        return len(self.spelled) + OVERHEAD


Item = Note | Tally | Retired
_FIRST, _LAST = attrgetter("first"), attrgetter("last")


class Board:
    """One copy of a board's items, which can be merged with other copies.

    Items are divided into 64 *buckets* by their 64-bit *fingerprint*, so that nodes can locate differences.

    Attributes:
        root: The XOR of all fingerprints, or 0 for an empty board.
        sums: The XOR of the fingerprints in each bucket.
        weight: The approximate size of all items, in bytes.
        note_weight: The share of `weight` that is for notes and recent tombstones.
        tally_count: The number of tallies.
        range_count: The number of ranges of retired notes.
    """

    def __init__(self) -> None:
        self._items: dict[Id, tuple[Item, int]] = {}
        self._buckets: list[dict[int, Id]] = [{} for _ in range(BUCKETS)]
        self._counters: dict[str, dict[str, Tally]] = {}
        self._deleted: dict[Id, Note] = {}
        self._archived: dict[Id, Note] = {}
        self._retired: dict[str, list[Retired]] = {}  # The ranges of each actor, in order.
        self.root = 0
        self.sums = [0] * BUCKETS
        self.weight = 0
        self.note_weight = 0
        self.tally_count = 0
        self.range_count = 0

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[Item]:
        return (item for item, _ in self._items.values())

    # -- merging ---------------------------------------------------------------------------------------------------

    def joined(self, item: Item) -> Item:
        """Return an item merged with its stored version, without changing the board."""
        if isinstance(item, Retired):
            ranges = [item, *self._touching(item)]
            return Retired(item.actor, min(map(_FIRST, ranges)), max(map(_LAST, ranges)))
        known = self._items.get(item.id)
        if known is None:
            return item
        mine = known[0]
        return mine.merge(item) if isinstance(mine, Note) and isinstance(item, Note) else _tallies(mine, item)

    def merge(self, item: Item) -> bool:
        """Merge an item, and return whether the board has changed, in which case you should forward the item."""
        joined = self.joined(item)
        known = self._items.get(joined.id)
        if known is not None and known[0].spelled == joined.spelled:
            return False
        for replaced in self._touching(joined) if isinstance(joined, Retired) else [joined]:
            self.discard(replaced.id)
        print_ = fingerprint(joined)
        self._items[joined.id] = joined, print_
        self._buckets[print_ % BUCKETS][print_] = joined.id
        self._toggle(print_)
        self.weight += joined.weight
        if isinstance(joined, Tally):
            self._counters.setdefault(joined.counter, {})[joined.actor] = joined
            self.tally_count += 1
        elif isinstance(joined, Retired):
            insort(self._retired.setdefault(joined.actor, []), joined, key=_FIRST)
            self.range_count += 1
        else:
            self.note_weight += joined.weight
            if joined.value is None:
                self._deleted[joined.id] = joined
        return True

    def _touching(self, item: Retired) -> list[Retired]:
        """Return the stored ranges that overlap a range, or are adjacent to it."""
        ranges = self._retired.get(item.actor, [])
        return ranges[bisect_left(ranges, item.first - 1, key=_LAST) : bisect_right(ranges, item.last + 1, key=_FIRST)]

    def merge_all(self, other: Board) -> None:
        """Merge all items of another board."""
        for item in other:
            self.merge(item)

    def archive(self, which: Id) -> None:
        """Stop counting a tombstone in `entries` and `note_weight`. It still wins against earlier writes."""
        if (tombstone := self._deleted.pop(which, None)) is not None:
            self._archived[which] = tombstone
            self.note_weight -= tombstone.weight

    def discard(self, which: Id) -> None:
        """Remove an item by id from this copy only. A merge may bring it back."""
        known = self._items.pop(which, None)
        if known is None:
            return
        item, print_ = known
        del self._buckets[print_ % BUCKETS][print_]
        self._toggle(print_)
        self.weight -= item.weight
        self._deleted.pop(which, None)
        if isinstance(item, Tally):
            del self._counters[item.counter][item.actor]
            self.tally_count -= 1
            if not self._counters[item.counter]:
                del self._counters[item.counter]
        elif isinstance(item, Retired):
            ranges = self._retired[item.actor]
            del ranges[bisect_left(ranges, item.first, key=_FIRST)]
            self.range_count -= 1
            if not ranges:
                del self._retired[item.actor]
        elif self._archived.pop(which, None) is None:
            self.note_weight -= item.weight

    # -- reading ---------------------------------------------------------------------------------------------------

    def get(self, which: Id) -> Item | None:
        """Return the item with this id, or None."""
        known = self._items.get(which)
        return known[0] if known else None

    def note(self, key: str) -> Value | None:
        """Return a note's value, or None if it is missing or deleted."""
        item = self.get(Id(key))
        return item.value if isinstance(item, Note) else None

    def notes(self, prefix: str = "") -> dict[str, Value]:
        """Return the values of all keys that start with `prefix`, sorted by key."""
        found = [item for item, _ in self._items.values() if isinstance(item, Note) and item.key.startswith(prefix)]
        return {note.key: note.value for note in sorted(found, key=lambda note: note.key) if note.value is not None}

    def count(self, counter: str) -> int:
        """Return a counter's value, or 0 if it is missing."""
        return sum(tally.plus - tally.minus for tally in self._counters.get(counter, {}).values())

    def counts(self) -> dict[str, int]:
        """All counters, by name."""
        return {counter: self.count(counter) for counter in sorted(self._counters)}

    def tallies(self, actor: str) -> list[Tally]:
        """Return the tallies of one writer id."""
        return [tallies[actor] for tallies in self._counters.values() if actor in tallies]

    def is_retired(self, note: Note) -> bool:
        """Return whether a note is known to be overwritten or deleted."""
        ranges = self._touching(Retired(note.stamp.actor, note.serial, note.serial))
        return any(each.first <= note.serial <= each.last for each in ranges)

    def has_counter(self, counter: str) -> bool:
        """Return whether anybody has added to a counter."""
        return counter in self._counters

    @property
    def entries(self) -> int:
        """The number of notes, recent tombstones and counters."""
        return len(self._items) - self.tally_count - self.range_count - len(self._archived) + len(self._counters)

    @property
    def deleted(self) -> Mapping[Id, Note]:
        """The notes that mark a recent deletion (tombstones), by id."""
        return self._deleted

    @property
    def archived(self) -> Mapping[Id, Note]:
        """The tombstones that no longer count as entries, by id."""
        return self._archived

    @property
    def spelled(self) -> bytes:
        """A canonical encoding of the whole board."""
        return _joined(*sorted(item.spelled for item in self))

    # -- comparing -------------------------------------------------------------------------------------------------

    def bucket(self, number: int) -> Mapping[int, Id]:
        """Return a bucket's item ids by fingerprint."""
        return self._buckets[number]

    def found(self, print_: int) -> Item | None:
        """Return the item with this fingerprint, or None."""
        which = self._buckets[print_ % BUCKETS].get(print_)
        return None if which is None else self.get(which)

    def _toggle(self, print_: int) -> None:
        self.root ^= print_
        self.sums[print_ % BUCKETS] ^= print_


def fingerprint(item: Item) -> int:
    """Return a 64-bit hash of an item."""
    return int.from_bytes(blake2b(item.spelled, digest_size=8).digest(), "big")


def _tallies(mine: Item, other: Item) -> Item:
    assert isinstance(mine, Tally) and isinstance(other, Tally)  # noqa: PT018 - an id with an actor is a tally's
    return mine.merge(other)


def _joined(*parts: bytes) -> bytes:
    return b"".join(len(part).to_bytes(4, "big") + part for part in parts)


def _spell(value: Value | None) -> bytes:
    """Encode a value so that even values that Python considers equal (1, 1.0, True) differ."""
    if value is None:
        return b""
    if isinstance(value, bool):
        return b"b1" if value else b"b0"
    if isinstance(value, int):
        return b"i%d" % value
    if isinstance(value, float):
        return b"f" + struct.pack(">d", value)
    return b"s" + value.encode() if isinstance(value, str) else b"y" + value


class HybridClock:
    """A hybrid logical clock, whose timestamps follow causal order and stay close to real time.

    A note that is written after another note was read gets the greater stamp, whatever the nodes' clocks show. A
    reading is at most `max_ahead_s` ahead of this node's clock, because greater stamps are rejected. Otherwise one
    wrong clock would always win.

    Reference: S. Kulkarni, M. Demirbas, D. Madappa, B. Avva, M. Leone, "Logical physical clocks", OPODIS 2014,
    especially section 5.

    Args:
        actor: The actor whose stamps it makes.
        max_ahead_s: The most seconds by which another stamp may be ahead of this node's clock.
    """

    def __init__(self, actor: str, max_ahead_s: float) -> None:
        self.actor = actor
        self._max_ahead_ms = max_ahead_s * 1000.0
        self._last = (0, 0)

    def next(self, wall: float) -> Stamp:
        """Return a stamp that is greater than all stamps created or received so far.

        Args:
            wall: This node's clock, seconds since 1970. It may jump backwards.
        """
        wall_ms, logical = self._last
        wall_now = max(0, int(wall * 1000.0))
        if wall_now > wall_ms:
            self._last = (wall_now, 0)
        else:
            self._last = (wall_ms, logical + 1) if logical < MAX_LOGICAL else (wall_ms + 1, 0)
        return Stamp(*self._last, self.actor)

    def credible(self, stamp: Stamp, wall: float) -> bool:
        """Return whether a stamp is not too far ahead. A rejected stamp may be accepted when it arrives again later."""
        return stamp.wall_ms <= wall * 1000.0 + self._max_ahead_ms

    def hear(self, stamp: Stamp) -> None:
        """Record a credible stamp from another actor, so that later stamps are greater."""
        self._last = max(self._last, (stamp.wall_ms, stamp.logical))
