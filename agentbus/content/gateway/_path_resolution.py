"""Select the blocks of a response: first the folders on the requested path, then the content at its end.

All functions block, so the server calls them in a thread.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from sqlite3 import Connection
from typing import NamedTuple

from ...errors import ContentInvalid
from .._access_checks import holding
from .._cid import RAW, Cid, shown
from .._dag_pb import DagNode, NodeKind, read_node
from .._folder_dag import FolderWalk
from ..store import BlockStore
from ._request_parsing import GatewayRefusal, GatewayRequest, Scope

MOST_LEFT = 1 << 18
"""The maximum number of blocks that wait to be sent. Content from agentbus has a few thousand per level."""
MOST_IN_MEMORY = 1 << 16
"""The number of visited blocks that a response tracks in memory (10 MB), before it uses a file."""


class PublicBlocks:
    """Read access to the blocks of a realm that belong to a complete public tree."""

    def __init__(self, store: BlockStore, realm: str) -> None:
        self._store, self._realm = store, realm

    def get(self, cid: Cid) -> bytes | None:
        """Return a block, or None if it is missing, private or expired. Clients cannot distinguish these cases."""
        if any(tree.public and tree.complete for tree in holding(self._store, cid, self._realm)):
            return self._store.get(cid)
        return None

    def reading(self, cid: Cid) -> AbstractContextManager[None]:
        """Protects content from collection during a ``with`` block."""
        return self._store.reading(cid)

    def root(self, cid: Cid) -> bytes:
        """Return the block that a client requested, or raise `GatewayRefusal`."""
        if (block := self.get(cid)) is None:
            raise GatewayRefusal(
                404, f"no public content {cid} is available here. Its owner can add it with public=True"
            )
        return block

    def need(self, cid: Cid) -> bytes:
        """Return a linked block, or raise `ContentInvalid`."""
        if (block := self.get(cid)) is None:
            raise ContentInvalid(f"block {cid} is missing or not public. Add its content again with public=True")
        return block


class ResolvedPath(NamedTuple):
    """The result of resolving the path of a request."""

    passed: tuple[Cid, ...]
    """The folder blocks along the path, with which the client verifies the result."""
    last: Cid
    span: range | None = None
    """The requested byte range of a file, or None for the whole file and for other content."""


def find(blocks: PublicBlocks, root: Cid, asked: GatewayRequest) -> ResolvedPath:
    """Resolve the path of a request.

    Raises:
        GatewayRefusal: The path has no public content, or the byte range lies outside the file.
    """
    blocks.root(root)
    passed: list[Cid] = []
    last, seen = root, f"/ipfs/{root}"
    for name in asked.path:
        try:
            entry = _entry(blocks, last, name, passed)
            blocks.need(entry)
        except ContentInvalid as error:
            raise GatewayRefusal(404, f"there is no {shown(name)} in {shown(seen)}: {error}") from None
        last, seen = entry, f"{seen}/{name}"
    return ResolvedPath(tuple(passed), last, _span(blocks, last, *asked.span) if asked.span else None)


def _entry(blocks: PublicBlocks, folder: Cid, name: str, passed: list[Cid]) -> Cid:
    """Finds an entry of a folder, and notes the blocks that lead to it."""
    walk = FolderWalk(folder, name, windows=False)
    while cid := walk.wanted:
        passed.append(cid)
        for link in walk.take(blocks.need(cid)):
            return link.cid
    raise ContentInvalid("the folder has no such entry. List the folder with ?format=car&dag-scope=entity")


def _span(blocks: PublicBlocks, cid: Cid, first: int, last: int | None) -> range | None:
    """Clip a byte range to a file. Return None if the range covers the whole file, or if this is not a file."""
    node = _node(cid, blocks.need(cid))
    if node.kind not in {NodeKind.FILE, NodeKind.RAW}:
        return None
    size = node.size
    begin = first + size if first < 0 else first
    end = size if last is None else last + 1 + (size if last < 0 else 0)
    if begin > max(size - 1, 0) or end < min(size, 1):
        raise GatewayRefusal(
            400, f"none of these entity-bytes are in the file, which has {size:,} bytes. Ask for 0:{max(size - 1, 0)}"
        )
    span = range(max(begin, 0), min(end, size))
    return None if len(span) == size else span


def _node(cid: Cid, block: bytes) -> DagNode:
    try:
        return read_node(cid, block)
    except ContentInvalid as error:
        raise GatewayRefusal(404, f"{cid} is neither a file nor a folder: {error}") from None


def walk(blocks: PublicBlocks, found: ResolvedPath, scope: Scope, *, dups: bool) -> Iterator[tuple[Cid, bytes]]:
    """Yield the blocks of a response, parents before children and in link order.

    Without `dups`, each block is yielded once for each CID version in which it is linked. A subtree that was already
    sent completely is skipped, so a terabyte of zeros takes as little time to read as to send.

    Raises:
        ContentInvalid: a block is missing, not public or damaged.
    """
    with closing(_VisitedBlocks()) as noted:
        for cid in found.passed:
            if dups or noted.first(cid, "sent"):
                yield cid, blocks.need(cid)
        left: list[tuple[Cid, range | None]] = [(found.last, found.span)]
        while left:
            cid, span = left.pop()
            new = dups or noted.first(cid, "sent")
            enter = cid.codec != RAW and scope != "block" and (dups or span is not None or noted.first(cid, "entered"))
            if not (new or enter):
                continue
            block = blocks.need(cid)
            if new:
                yield cid, block
            if enter:
                left += reversed(_below(read_node(cid, block), span, whole=scope == "all"))
            if len(left) > MOST_LEFT:
                raise ContentInvalid(f"{found.last} has nodes with more than {MOST_LEFT:,} links. Add it again")


def _below(node: DagNode, span: range | None, *, whole: bool) -> list[tuple[Cid, range | None]]:
    """Return the links to follow from a node, each with the byte range that is wanted below it."""
    if whole:
        return [(link.cid, None) for link in node.links]
    if (
        node.kind == NodeKind.SHARD
    ):  # A large folder is listed in several shards. Links to shards have only a slot number as their name.
        digits = len(f"{node.fanout - 1:X}")
        return [(link.cid, None) for link in node.links if len(link.name) == digits]
    if node.kind not in {NodeKind.FILE, NodeKind.RAW}:
        return []
    if span is None:
        return [(link.cid, None) for link in node.links]
    found: list[tuple[Cid, range | None]] = []
    at = len(node.data)
    for link, size in zip(node.links, node.sizes, strict=True):
        begin, end = max(span.start - at, 0), min(span.stop - at, size)
        if begin < end:
            found.append((link.cid, None if end - begin == size else range(begin, end)))
        at += size
    return found


class _VisitedBlocks:
    """A set of visited blocks that spills into a temporary file, so that a response can have any length."""

    def __init__(self) -> None:
        self._some: set[bytes] = set()
        self._more: Connection | None = None

    def first(self, cid: Cid, what: str) -> bool:
        """Record that a block was sent or entered. Return False if that was already recorded."""
        key = cid.as_written() + what.encode()
        if key in self._some:
            return False
        if len(self._some) < MOST_IN_MEMORY:
            self._some.add(key)
            return True
        if self._more is None:
            self._more = _temporary()
        return self._more.execute("INSERT OR IGNORE INTO noted VALUES (?)", (key,)).rowcount == 1

    def close(self) -> None:
        if self._more is not None:
            self._more.close()


def _temporary() -> Connection:
    made = sqlite3.connect("", check_same_thread=False)  # A temporary database, which is deleted on close.
    made.execute("PRAGMA journal_mode = OFF")
    made.execute("CREATE TABLE noted (block BLOB PRIMARY KEY) WITHOUT ROWID")
    return made
