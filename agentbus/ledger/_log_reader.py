"""Read records and proofs from a log's files, without needing or trusting the log's writer."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from ..errors import LedgerInvalid
from ._log_directory import content_of
from ._merkle import HASH_BYTES, Range, consistency_ranges, inclusion_ranges, range_hash, root_of
from ._merkle_tiles import BUNDLE, HEIGHT, WIDTH, TileAddress, hashes_in, split_bundle, tile_of

KEPT_TILES = 64
KEPT_NODES = 8192
"""The number of cached hashes above full level-0 tiles. The proofs of a million records share these hashes."""
ATTEMPTS = 3
"""The number of attempts to read a file that the log's writer may be replacing with a wider one."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A fault that an audit has found.

    Attributes:
        text: A readable description.
        index: The first record in doubt, if any.
        path: The affected file, if there is a single one.
        hash: The index of the affected hash in a tile, or None.
    """

    text: str
    index: int | None = None
    path: str = ""
    hash: int | None = None


class Reader:
    """Reads records and computes proofs from the files of a log with `size` records.

    Args:
        size: The number of records, from a checkpoint.
    """

    def __init__(self, folder: Path, size: int) -> None:
        self.folder = folder
        self.size = size
        self._tile = lru_cache(KEPT_TILES)(self.tile)
        self._shared = lru_cache(KEPT_NODES)(self._fold)

    def place(self, level: int, number: int) -> TileAddress:
        """Return the address of a tile, or of a bundle if `level` is -1.

        It includes the file's number of entries at this `size`.
        """
        return TileAddress(level, number, min(WIDTH, (self.size >> HEIGHT * max(level, 0)) - number * WIDTH))

    def find(self, place: TileAddress) -> tuple[TileAddress, bytes]:
        """Return the actual address and the content of a tile or bundle, which may have grown since `place`.

        Raises:
            LedgerInvalid: It is missing, or can't be read.
        """
        for _ in range(ATTEMPTS):
            for candidate in self._candidates(place):
                try:
                    return candidate, content_of(self.folder / candidate.path)
                except FileNotFoundError, NotADirectoryError, IsADirectoryError:
                    continue
                except OSError as error:
                    text = f"{place.path} can't be read: {error.strerror}"
                    raise LedgerInvalid(text, index=place.first, path=place.path) from None
        raise LedgerInvalid(f"{place.path} is missing", index=place.first, path=place.path)

    def _candidates(self, place: TileAddress) -> Iterator[TileAddress]:
        """Yield the addresses that a tile of the right edge may have by now."""
        yield place
        if place.width < WIDTH:
            try:
                names = os.listdir((self.folder / place.path).parent)
            except OSError:
                names = []
            widths = sorted(int(name) for name in names if name.isdecimal())
            yield from (place._replace(width=width) for width in widths if width > place.width)
            yield place._replace(width=WIDTH)

    def bundle(self, number: int) -> tuple[list[bytes], bool]:
        """Return the records that can be read from a bundle, and whether the bundle is complete.

        Raises `LedgerInvalid` if the bundle is missing.
        """
        place = self.place(BUNDLE, number)
        found, content = self.find(place)
        entries, whole = split_bundle(content)
        return entries[: place.width], whole and len(entries) == found.width

    def tile(self, level: int, number: int) -> list[bytes]:
        """Return the hashes of a tile. Raises `LedgerInvalid` if the tile is missing or has the wrong length."""
        place = self.place(level, number)
        found, content = self.find(place)
        if len(content) != HASH_BYTES * found.width:
            raise LedgerInvalid(f"{found.path} has the wrong length", path=found.path)
        return hashes_in(content[: HASH_BYTES * place.width])

    def record(self, index: int) -> bytes:
        """One record's bytes. Raises `LedgerInvalid`."""
        if not 0 <= index < self.size:
            raise LedgerInvalid(f"no record {index}: the checkpoint covers {self.size} records", index=index)
        entries, _ = self.bundle(index // WIDTH)
        if index % WIDTH >= len(entries):
            raise LedgerInvalid(f"record {index} is cut off", index=index)
        return entries[index % WIDTH]

    def records(self, first: int = 0) -> Iterator[tuple[int, bytes]]:
        """Yield ``(index, record)`` pairs, starting at index `first`.

        Raises `LedgerInvalid` at an incomplete record.
        """
        for number in range(first // WIDTH, -(-self.size // WIDTH)):
            entries, whole = self.bundle(number)
            for index, entry in enumerate(entries, number * WIDTH):
                if index >= first:
                    yield index, entry
            if not whole:
                index = number * WIDTH + len(entries)
                raise LedgerInvalid(f"record {index} is cut off", index=index)

    def prove_inclusion(self, index: int, size: int) -> list[bytes]:
        """See `Log.prove_inclusion`."""
        if not 0 <= index < size <= self.size:
            raise LedgerInvalid(f"no record {index} among the first {size} of {self.size}", index=index)
        return self._hashes(inclusion_ranges(index, size))

    def prove_consistency(self, old: int, new: int) -> list[bytes]:
        """Return the proof that the tree of the first `new` records extends the tree of the first `old` records."""
        if not 0 <= old <= new <= self.size:
            raise LedgerInvalid(f"no {old} records among the first {new} of {self.size}")
        return self._hashes(consistency_ranges(old, new))

    def root(self, size: int) -> bytes:
        """Compute the root of the first `size` records from the tiles."""
        if not 0 <= size <= self.size:
            raise LedgerInvalid(f"no {size} records among {self.size}")
        return range_hash(0, size, self._node) if size else root_of(())

    def _hashes(self, ranges: Sequence[Range]) -> list[bytes]:
        return [range_hash(begin, end, self._node) for begin, end in ranges]

    def _node(self, level: int, index: int) -> bytes:
        return self._fold(level, index) if level < HEIGHT else self._shared(level, index)

    def _fold(self, level: int, index: int) -> bytes:
        tile_level, number, part = tile_of(level, index)
        return root_of(self._tile(tile_level, number)[part])
