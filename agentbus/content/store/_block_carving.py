"""File carving: find the blocks in segments that have no manifest.

Blocks have no delimiters. But nodes are easy to recognize, and their links give the digest and length of the blocks
below them. So the first pass collects all links, and the second pass tests which linked block starts at each position.
A file of a single block that no folder contains has no link to it. It is found if it lies alone between known blocks.
Several such files in a row come back joined, in pieces of 1 MiB.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from hashlib import sha256
from itertools import islice
from typing import NamedTuple

from ...errors import ContentInvalid
from .._cid import MAX_BLOCK, read_number
from .._dag_pb import DagLink, decode_node
from .._file_dag import CHUNK

NODE = re.compile(rb"\x12(?:[\x80-\xff]?[\x00-\x7f])\x0a(?:\x24\x01[\x55\x70]|\x22)\x12\x20")
"""The start of a link."""
GUESSES = 256
"""Lengths that are tried backwards from a known block, besides those of its links."""


class CarvedBlock(NamedTuple):
    """A block in a segment."""

    digest: bytes
    offset: int
    length: int


class Carver:
    """Finds blocks in unindexed byte ranges. Call `survey` for all ranges first, and then `carve` for each."""

    def __init__(self) -> None:
        self._linked: set[bytes] = set()
        self._sizes: set[int] = set()

    def expect(self, links: tuple[DagLink, ...]) -> None:
        """Look for the blocks that a node links to."""
        for link in links:
            if 0 < link.size <= MAX_BLOCK:
                self._linked.add(link.cid.digest)
                self._sizes.add(link.size)

    def survey(self, data: memoryview, start: int, end: int) -> None:
        """Collect the links in a stretch."""
        for _, links in _nodes(data, start, end):
            self.expect(links)

    def carve(self, data: memoryview, start: int, end: int) -> Iterator[CarvedBlock]:
        """Blocks that cover a stretch completely."""
        nodes = list(_nodes(data, start, end))
        sizes = sorted(self._sizes)
        at = start
        while at < end:
            following = bisect_left(nodes, at, key=lambda node: node[0].offset)
            node, links = nodes[following] if following < len(nodes) else (CarvedBlock(b"", end, 0), ())
            found = node if node.offset == at else self._starting(data, at, end, sizes)
            if found is None:
                guesses = dict.fromkeys((*(link.size for link in links), CHUNK, *islice(sizes, GUESSES)))
                yield from self._backwards(data, at, node.offset, list(guesses))
                at = node.offset
            else:
                yield found
                at += found.length

    def _starting(self, data: memoryview, at: int, end: int, sizes: list[int]) -> CarvedBlock | None:
        hashed, length = sha256(), 0
        for size in sizes:
            if at + size > end:
                break
            hashed.update(data[at + length : at + size])
            length = size
            if (digest := hashed.digest()) in self._linked:
                return CarvedBlock(digest, at, size)
        return None

    def _backwards(self, data: memoryview, start: int, end: int, sizes: list[int]) -> Iterator[CarvedBlock]:
        """Linked blocks from the end of a stretch, and then the rest in pieces."""
        while True:
            tails = (_found(data, end - size, end) for size in sizes if 0 < size <= min(end - start, MAX_BLOCK))
            found = next((tail for tail in tails if tail.digest in self._linked), None)
            if found is None:
                break
            yield found
            end = found.offset
        for at in range(start, end, CHUNK):
            yield _found(data, at, min(at + CHUNK, end))


def _found(data: memoryview, start: int, end: int) -> CarvedBlock:
    return CarvedBlock(sha256(data[start:end]).digest(), start, end - start)


def _nodes(data: memoryview, at: int, end: int) -> Iterator[tuple[CarvedBlock, tuple[DagLink, ...]]]:
    """The nodes with links in a stretch. A node is its links, followed by one field of data."""
    while match := NODE.search(data, at, end):
        start = at = match.start()
        try:
            tag = 0x12
            while tag == 0x12 and at < end and at - start <= MAX_BLOCK:
                tag = data[at]
                length, at = read_number(data, at + 1)
                at += length
            if at > end:
                raise ContentInvalid("a node that is cut short")
            links = decode_node(data[start:at]).links
        except ContentInvalid:
            at = start + 1
        else:
            yield _found(data, start, at), links
