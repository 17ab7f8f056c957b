"""Files as blocks: `FileBuilder` makes them from a stream, `FileWalk` reads them back. Both need little memory.

A file is cut into pieces of 1 MiB, and each piece is a block as it is. A file of one piece is that block. Above more
pieces stand nodes of at most 1,024 links each, all pieces equally deep: the profile ``unixfs-v1-2025``, by which other
programs of IPFS find the same address for the same file.

Reference: https://specs.ipfs.tech/ipips/ipip-0499/
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from ..errors import ContentInvalid
from ._cid import DAG_PB, RAW, Buffer, Cid, cid_of
from ._dag import DagLink, DagNode, NodeKind, encode_node, read_node

CHUNK = 1 << 20
"""Bytes of a piece. The last one may be smaller."""
WIDTH = 1024
"""Links of a node."""
DEPTH = 32
"""Nodes above one another that a file may have. Six hold more than any disk."""
MOST_LEFT = 1 << 16
"""Blocks that a file may name before they are read. Agentbus makes at most `WIDTH` for each level of nodes."""

Write = Callable[[Cid, Buffer], None]
"""Takes a block. The buffer is only lent: it changes after the call."""


def ignore(_cid: Cid, _data: Buffer) -> None:
    """A `Write` for whoever wants the address alone."""


class FilePart(NamedTuple):
    """A part of a file: what links to it must say."""

    link: DagLink
    size: int
    """Bytes of the file that it holds."""


class FileBuilder:
    """Makes the blocks of one file. `write` gets each of them, children before parents."""

    def __init__(self, write: Write = ignore) -> None:
        self._write = write
        self._rest = bytearray()
        """Less than a piece."""
        self._levels: list[list[FilePart]] = [[]]
        """Parts that wait for a node above them: pieces, nodes above pieces, and so on. Each has fewer than `WIDTH`."""
        self.size = 0
        """Bytes of the file so far."""

    def add(self, data: Buffer) -> None:
        """The next bytes of the file, as many as there are."""
        view = memoryview(data).cast("B")
        at = 0
        if self._rest:
            at = min(CHUNK - len(self._rest), len(view))
            self._rest += view[:at]
            if len(self._rest) < CHUNK:
                return
            self._piece(self._rest)
            self._rest = bytearray()
        while len(view) - at >= CHUNK:
            self._piece(view[at : at + CHUNK])
            at += CHUNK
        self._rest += view[at:]

    def add_leaf(self, cid: Cid, size: int) -> None:
        """The next piece, which was hashed and written elsewhere: `CHUNK` bytes, or fewer if it is the last one."""
        if self._rest or self.size % CHUNK:
            raise ValueError("add_leaf after data that is no whole piece: add whole pieces, or data alone")
        self.size += size
        self._put(FilePart(DagLink("", size, cid), size), 0)

    def finish(self) -> DagLink:
        """Ends the file. The link's name is empty, and its size is that of all blocks; the file's own is `size`."""
        if self._rest or self._levels == [[]]:
            self._piece(self._rest)
        level = 0
        while level + 1 < len(self._levels) or len(self._levels[level]) > 1:
            if self._levels[level]:
                self._put(self._node(level), level + 1)
            level += 1
        return self._levels[level][0].link

    def _piece(self, data: Buffer) -> None:
        cid = cid_of(RAW, data)
        self._write(cid, data)
        self.size += len(data)
        self._put(FilePart(DagLink("", len(data), cid), len(data)), 0)

    def _put(self, part: FilePart, level: int) -> None:
        if level == len(self._levels):
            self._levels.append([])
        self._levels[level].append(part)
        if len(self._levels[level]) == WIDTH:
            self._put(self._node(level), level + 1)

    def _node(self, level: int) -> FilePart:
        parts, self._levels[level] = self._levels[level], []
        sizes = tuple(part.size for part in parts)
        node = DagNode(NodeKind.FILE, tuple(part.link for part in parts), size=sum(sizes), sizes=sizes)
        return FilePart(write_node(node, self._write), node.size)


def write_node(node: DagNode, write: Write) -> DagLink:
    """Writes a node, and links to it."""
    block = encode_node(node)
    cid = cid_of(DAG_PB, block)
    write(cid, block)
    return DagLink("", len(block) + sum(link.size for link in node.links), cid)


class FileWalk:
    """Reads a file, or a range of its bytes, without asking for blocks itself: whoever drives it fetches `wanted`,
    checks it against its address, and gives it to `take`, until `wanted` is None.

    A block tells how much of the file lies below it, and the next ones are held to that. So the work is bounded by the
    bytes that were asked for. These may be far more than the blocks have, which may repeat: compare `size`, known after
    the first block, with the room that there is.
    """

    def __init__(self, root: Cid, start: int = 0, end: int | None = None) -> None:
        self.size: int | None = None
        """Bytes of the whole file, once the first block was taken."""
        self._root = root
        self._at, self._end = start, end
        self._left: list[tuple[Cid, int, int | None, int]] = [(root, 0, None, 0)]
        """Next one last: address, offset in the file, bytes that it must hold, depth."""

    @property
    def wanted(self) -> Cid | None:
        """The block that `take` needs next."""
        return self._left[-1][0] if self._left else None

    def seek(self, start: int) -> None:
        """Continues at another offset. The blocks above that offset are wanted again."""
        self._at = start
        self._left = [(self._root, 0, None, 0)]

    def upcoming(self, count: int) -> list[tuple[Cid, int]]:
        """The known blocks that the next `count` bytes need, each with its size, or with 0 if it is a node."""
        end = max(self._at, self._left[-1][1]) + count if self._left else 0
        needed = takewhile(lambda left: left[1] < end, reversed(self._left))
        return [(cid, (size or 0) if cid.codec == RAW else 0) for cid, _, size, _ in needed]

    def take(self, block: Buffer) -> Buffer:
        """The bytes of the file that are in this block; none in many.

        Raises:
            ContentInvalid: it is no part of a file, or holds less or more than the blocks above it say.
        """
        cid, offset, size, depth = self._left.pop()
        node = read_node(cid, block)
        if node.kind not in {NodeKind.FILE, NodeKind.RAW}:
            raise ContentInvalid(f"{cid} is a {node.kind.name.lower()}, not a file: list it, then open a file in it")
        if size not in {None, node.size} or depth > DEPTH:
            raise ContentInvalid(f"block {cid} does not fit into its file, which was put together wrongly: add it anew")
        if self.size is None:
            self.size = node.size
            self._end = node.size if self._end is None else min(self._end, node.size)
        data = block if cid.codec == RAW else node.data
        self._follow(node, offset + len(data), depth + 1)
        begin, end = max(self._at - offset, 0), max((self._end or 0) - offset, 0)
        return data if begin == 0 and end >= len(data) else memoryview(data)[begin:end]

    def _follow(self, node: DagNode, offset: int, depth: int) -> None:
        below: list[tuple[Cid, int, int | None, int]] = []
        for link, size in zip(node.links, node.sizes, strict=True):
            if size and offset + size > self._at and offset < (self._end or 0):
                below.append((link.cid, offset, size, depth))
            offset += size
        self._left += reversed(below)
        if len(self._left) > MOST_LEFT:
            raise ContentInvalid(f"a file of nodes with more than {MOST_LEFT:,} links: add it anew")
