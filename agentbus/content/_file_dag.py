"""Split files into blocks with `FileBuilder`, and read them with `FileWalk`. Both need little memory.

A file is split into raw blocks of 1 MiB. A file of one piece is that block. Larger files form a balanced tree with at
most 1,024 links per node. This is the profile ``unixfs-v1-2025``, so other IPFS programs compute the same address for
the same file.

Reference: https://specs.ipfs.tech/ipips/ipip-0499/
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from ..errors import ContentInvalid
from ._cid import DAG_PB, RAW, Buffer, Cid, cid_of
from ._dag_pb import DagLink, DagNode, NodeKind, encode_node, read_node

CHUNK = 1 << 20
"""The size of a piece in bytes. The last piece may be smaller."""
WIDTH = 1024
"""The maximum number of links in a node."""
DEPTH = 32
"""The maximum depth of a file's tree. Six levels hold more than any disk."""
MOST_LEFT = 1 << 16
"""The maximum number of linked blocks that wait to be read. Files from agentbus have at most `WIDTH` per level."""

Write = Callable[[Cid, Buffer], None]
"""Receives a block. The buffer is reused after the call."""


def ignore(_cid: Cid, _data: Buffer) -> None:
    """A `Write` that discards blocks, for computing only the address."""


class FilePart(NamedTuple):
    """A subtree of a file, as its parent node describes it."""

    link: DagLink
    size: int
    """The number of file bytes in the subtree."""


class FileBuilder:
    """Creates the blocks of one file, and passes them to `write`, children before parents."""

    def __init__(self, write: Write = ignore) -> None:
        self._write = write
        self._rest = bytearray()
        """The bytes that do not fill a piece yet."""
        self._levels: list[list[FilePart]] = [[]]
        """The parts without a parent yet, by level, starting with the pieces. Each level has fewer than `WIDTH`."""
        self.size = 0
        """Bytes of the file so far."""

    def add(self, data: Buffer) -> None:
        """Append any number of bytes to the file."""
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
        """Append a piece that was already hashed and written. Only the last piece may be smaller than `CHUNK`."""
        if self._rest or self.size % CHUNK:
            raise ValueError("add_leaf was called after a partial piece. Add only whole pieces, or use only add")
        self.size += size
        self._put(FilePart(DagLink("", size, cid), size), 0)

    def finish(self) -> DagLink:
        """Finish the file, and return an unnamed link to it. The size of the link includes the nodes."""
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
    """Write a node, and return a link to it."""
    block = encode_node(node)
    cid = cid_of(DAG_PB, block)
    write(cid, block)
    return DagLink("", len(block) + sum(link.size for link in node.links), cid)


class FileWalk:
    """Reads a file, or a byte range of it, without doing I/O.

    The caller fetches the block `wanted`, verifies it against its address, and passes it to `take`, until `wanted` is
    None.

    Each node declares how many bytes lie below it, and its children are checked against that. The work is therefore
    bounded by the number of bytes requested. Because blocks can repeat, a file can be far larger than its blocks.
    Compare `size`, which is known after the first block, with the available space.
    """

    def __init__(self, root: Cid, start: int = 0, end: int | None = None) -> None:
        self.size: int | None = None
        """Bytes of the whole file, once the first block was taken."""
        self._root = root
        self._at, self._end = start, end
        self._left: list[tuple[Cid, int, int | None, int]] = [(root, 0, None, 0)]
        """A stack of the blocks to read: address, offset in the file, expected size and depth."""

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
        """Return the requested file bytes in this block. Most nodes have none.

        Raises:
            ContentInvalid: The block is not part of a file, or its size differs from what its parent declares.
        """
        cid, offset, size, depth = self._left.pop()
        node = read_node(cid, block)
        if node.kind not in {NodeKind.FILE, NodeKind.RAW}:
            raise ContentInvalid(f"{cid} is a {node.kind.name.lower()}, not a file. List it, and open a file in it")
        if size not in {None, node.size} or depth > DEPTH:
            raise ContentInvalid(f"block {cid} does not fit into its file, which is malformed. Add the file again")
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
            raise ContentInvalid(f"the nodes of the file have more than {MOST_LEFT:,} links. Add the file again")
