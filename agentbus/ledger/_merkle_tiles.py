"""Store a Merkle tree as tiles: the file layout, and the right edge of a growing tree. This module does no I/O.

A tile is 256 hashes of one level, and a bundle is the 256 records below a tile of level 0. The tiles of the right edge
are partial; all others never change.

Reference: C2SP tlog-tiles.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from ..errors import LedgerInvalid
from ._merkle import HASH_BYTES, leaf_hash, root_of

WIDTH = 256
"""The number of hashes in a full tile, and of records in a full bundle."""
HEIGHT = 8
MAX_ENTRY = (1 << 16) - 1
"""The maximum size of a record, whose length is stored in two bytes."""
BUNDLE = -1
"""The level that stands for bundles."""

File = tuple[str, bytes]
"""A path below the log's folder, and the file's content."""

_PATH = re.compile(r"tile/(entries|0|[1-9]\d?)/((?:x\d{3}/)*\d{3})(?:\.p/([1-9]\d{0,2}))?")


class TileAddress(NamedTuple):
    """The address of a tile or bundle: its level, its number within the level, and its count of hashes or records."""

    level: int
    number: int
    width: int = WIDTH

    @property
    def path(self) -> str:
        """The file's path below the log's folder."""
        digits = f"{self.number:d}"
        digits = digits.zfill(-(-len(digits) // 3) * 3)
        groups = [digits[at : at + 3] for at in range(0, len(digits), 3)]
        folders = "/".join([*(f"x{group}" for group in groups[:-1]), groups[-1]])
        level = "entries" if self.level == BUNDLE else f"{self.level}"
        return f"tile/{level}/{folders}" + (f".p/{self.width}" if self.width < WIDTH else "")

    @property
    def first(self) -> int:
        """The index of the first record that this tile or bundle covers."""
        return self.number << HEIGHT * (max(self.level, 0) + 1)


def place_of(path: str) -> TileAddress | None:
    """The tile or bundle of a path; None for other paths."""
    match = _PATH.fullmatch(path)
    if match is None:
        return None
    level, folders, width = match.groups()
    number = int(folders.replace("x", "").replace("/", ""))
    place = TileAddress(BUNDLE if level == "entries" else int(level), number, int(width or WIDTH))
    return place if place.path == path else None


def edge(size: int) -> list[TileAddress]:
    """The partial tiles and the partial bundle of a tree of `size` leaves."""
    places = [TileAddress(BUNDLE, size >> HEIGHT, size % WIDTH)]
    level = 0
    while rest := size >> HEIGHT * level:
        places.append(TileAddress(level, rest >> HEIGHT, rest % WIDTH))
        level += 1
    return [place for place in places if place.width]


def tile_of(level: int, index: int) -> tuple[int, int, slice]:
    """Locate a perfect subtree. Returns a tile's level and number, and the slice of its hashes that gives the root."""
    height = level % HEIGHT
    number = index >> (HEIGHT - height)
    first = (index << height) % WIDTH
    return level // HEIGHT, number, slice(first, first + (1 << height))


def hashes_in(tile: bytes) -> list[bytes]:
    """The hashes of a tile."""
    return [tile[at : at + HASH_BYTES] for at in range(0, len(tile), HASH_BYTES)]


def encode_bundle(entries: Iterable[bytes]) -> bytes:
    """Concatenate records, each after its length as two big-endian bytes."""
    return b"".join([len(entry).to_bytes(2, "big") + entry for entry in entries])


def split_bundle(content: bytes) -> tuple[list[bytes], bool]:
    """Return the complete records of a bundle, and whether they fill the bundle exactly."""
    entries: list[bytes] = []
    at, end = 0, len(content)
    while at < end:
        begin = at + 2
        at = begin + int.from_bytes(content[at:begin], "big")
        if begin > end or at > end:
            return entries, False
        entries.append(content[begin:at])
    return entries, True


def decode_bundle(content: bytes) -> list[bytes]:
    """Return the records of a bundle. Raises `LedgerInvalid`, whose `index` is the number of complete records."""
    entries, whole = split_bundle(content)
    if not whole:
        raise LedgerInvalid(f"the record {len(entries)} of the bundle is cut off", index=len(entries))
    return entries


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A tree at one moment.

    Attributes:
        size: The number of leaves.
        root: The root hash.
        files: The tiles and bundles that were filled since the last snapshot, and the partial ones of the edge.
    """

    size: int
    root: bytes
    files: tuple[File, ...]


class Tail:
    """The right edge of a growing tree: the partial tiles, and the tiles that were filled since the last snapshot.

    Attributes:
        size: The number of leaves.
        filled: Full tiles and bundles that no snapshot has returned yet, by path.
    """

    __slots__ = ("_entries", "_rows", "filled", "size")

    def __init__(self) -> None:
        self.size = 0
        self.filled: dict[str, bytes] = {}
        self._entries: list[bytes] = []
        self._rows: list[list[bytes]] = [[]]

    @classmethod
    def at(cls, size: int, read: Callable[[TileAddress], bytes]) -> Tail:
        """The edge of a tree of `size` leaves, from the files of `edge`."""
        tail = cls()
        tail.size = size
        for place in edge(size):
            if place.level == BUNDLE:
                tail._entries = decode_bundle(read(place))[: place.width]
            else:
                while len(tail._rows) <= place.level:
                    tail._rows.append([])
                tail._rows[place.level] = hashes_in(read(place))[: place.width]
        return tail

    def extend(self, entries: Iterable[bytes]) -> None:
        """Append records, each of at most `MAX_ENTRY` bytes."""
        rest = iter(entries)
        while part := list(islice(rest, WIDTH - self.size % WIDTH)):
            self._entries += part
            self._rows[0] += map(leaf_hash, part)
            self.size += len(part)
            if not self.size % WIDTH:
                self._turn()

    def _turn(self) -> None:
        self.filled[TileAddress(BUNDLE, self.size // WIDTH - 1).path] = encode_bundle(self._entries)
        self._entries = []
        level = 0
        while len(row := self._rows[level]) == WIDTH:
            self.filled[TileAddress(level, (self.size >> HEIGHT * (level + 1)) - 1).path] = b"".join(row)
            self._rows[level] = []
            level += 1
            if level == len(self._rows):
                self._rows.append([])
            self._rows[level].append(root_of(row))

    def row(self, level: int) -> Sequence[bytes]:
        """The hashes of the partial tile of a level."""
        return self._rows[level] if level < len(self._rows) else ()

    def agrees(self) -> bool:
        """Return whether the records of the right edge match its leaf hashes."""
        return list(map(leaf_hash, self._entries)) == self._rows[0]

    def root(self) -> bytes:
        """Return the root hash over all leaves so far."""
        smaller: list[bytes] = []  # The root of the leaves to the right of a level's perfect subtrees.
        for row in self._rows:
            if whole := [*row, *smaller]:
                smaller = [root_of(whole)]
        return root_of(smaller)

    def snapshot(self) -> Snapshot:
        """Return the current tree. Each newly filled file appears in only one snapshot."""
        files = list(self.filled.items())
        self.filled = {}
        for place in edge(self.size):
            partial = encode_bundle(self._entries) if place.level == BUNDLE else b"".join(self._rows[place.level])
            files.append((place.path, partial))
        return Snapshot(size=self.size, root=self.root(), files=tuple(files))
