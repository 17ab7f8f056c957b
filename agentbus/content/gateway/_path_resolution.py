"""Which blocks answer a request: those of the folders on its path, then those of what the path leads to.

All of this blocks: the server calls it in a thread.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from sqlite3 import Connection
from typing import NamedTuple

from ...errors import ContentInvalid
from .._access import holding
from .._cid import RAW, Cid, shown
from .._dag import DagNode, NodeKind, read_node
from .._folder_dag import FolderWalk
from ..store import BlockStore
from ._request import GatewayRefusal, GatewayRequest, Scope

MOST_LEFT = 1 << 18
"""Blocks that may wait to be sent. Agentbus's own folders and files have some thousands for each level."""
MOST_IN_MEMORY = 1 << 16
"""Blocks that an answer remembers without a file: 10 MB."""


class PublicBlocks:
    """The blocks of a realm that everybody may read: those that a complete public tree holds."""

    def __init__(self, store: BlockStore, realm: str) -> None:
        self._store, self._realm = store, realm

    def get(self, cid: Cid) -> bytes | None:
        """A block; None if it is not there, not public or expired, which a client can't tell apart."""
        if any(tree.public and tree.complete for tree in holding(self._store, cid, self._realm)):
            return self._store.get(cid)
        return None

    def reading(self, cid: Cid) -> AbstractContextManager[None]:
        """Protects content from collection during a ``with`` block."""
        return self._store.reading(cid)

    def root(self, cid: Cid) -> bytes:
        """The block that a client names. Raises `GatewayRefusal` if it can't be had."""
        if (block := self.get(cid)) is None:
            raise GatewayRefusal(404, f"no public content {cid} is here: its owner can add it with public=True")
        return block

    def need(self, cid: Cid) -> bytes:
        """A block that another one links to. Raises `ContentInvalid` if it can't be had."""
        if (block := self.get(cid)) is None:
            raise ContentInvalid(f"block {cid} is missing or not public: add its content again, with public=True")
        return block


class ResolvedPath(NamedTuple):
    """What a request's path leads to."""

    passed: tuple[Cid, ...]
    """Blocks of the folders on the way, which prove that it does."""
    last: Cid
    span: range | None = None
    """The bytes of a file that are wanted; None for all of it, or if it is no file."""


def find(blocks: PublicBlocks, root: Cid, asked: GatewayRequest) -> ResolvedPath:
    """Follows the path of a request.

    Raises:
        Declined: nothing public is there, or none of the bytes that are asked for.
    """
    blocks.root(root)
    passed: list[Cid] = []
    last, seen = root, f"/ipfs/{root}"
    for name in asked.path:
        try:
            entry = _entry(blocks, last, name, passed)
            blocks.need(entry)
        except ContentInvalid as error:
            raise GatewayRefusal(404, f"no {shown(name)} in {shown(seen)}: {error}") from None
        last, seen = entry, f"{seen}/{name}"
    return ResolvedPath(tuple(passed), last, _span(blocks, last, *asked.span) if asked.span else None)


def _entry(blocks: PublicBlocks, folder: Cid, name: str, passed: list[Cid]) -> Cid:
    """Finds an entry of a folder, and notes the blocks that lead to it."""
    walk = FolderWalk(folder, name, windows=False)
    while cid := walk.wanted:
        passed.append(cid)
        for link in walk.take(blocks.need(cid)):
            return link.cid
    raise ContentInvalid("the folder has no such entry, see its list with ?format=car&dag-scope=entity")


def _span(blocks: PublicBlocks, cid: Cid, first: int, last: int | None) -> range | None:
    """The bytes from `first` to `last` that a file has; None if they are all, or it is no file."""
    node = _node(cid, blocks.need(cid))
    if node.kind not in {NodeKind.FILE, NodeKind.RAW}:
        return None
    size = node.size
    begin = first + size if first < 0 else first
    end = size if last is None else last + 1 + (size if last < 0 else 0)
    if begin > max(size - 1, 0) or end < min(size, 1):
        raise GatewayRefusal(
            400, f"none of these entity-bytes are in the file, which has {size:,}: ask for 0:{max(size - 1, 0)}"
        )
    span = range(max(begin, 0), min(end, size))
    return None if len(span) == size else span


def _node(cid: Cid, block: bytes) -> DagNode:
    try:
        return read_node(cid, block)
    except ContentInvalid as error:
        raise GatewayRefusal(404, f"{cid} is neither a file nor a folder: {error}") from None


def walk(blocks: PublicBlocks, found: ResolvedPath, scope: Scope, *, dups: bool) -> Iterator[tuple[Cid, bytes]]:
    """The blocks of an answer, parents before children and in the order of their links.

    Without `dups`, each block comes once for each CID version in which it is linked. A subtree that was seen whole is
    then not entered again, so that a file of a terabyte of zeros is as quickly read as it is sent.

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
                raise ContentInvalid(f"{found.last} has nodes with more than {MOST_LEFT:,} links: add it anew")


def _below(node: DagNode, span: range | None, *, whole: bool) -> list[tuple[Cid, range | None]]:
    """The links of a node that an answer follows, each with the bytes that are wanted below it."""
    if whole:
        return [(link.cid, None) for link in node.links]
    if (
        node.kind == NodeKind.SHARD
    ):  # the list of a large folder is in several blocks, whose links have a place for a name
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
    """Which blocks were met: the first ones in memory, all others in a temporary file. So an answer may have any
    length."""

    def __init__(self) -> None:
        self._some: set[bytes] = set()
        self._more: Connection | None = None

    def first(self, cid: Cid, what: str) -> bool:
        """Notes what happened to a block. Returns False if that had been noted."""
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
    made = sqlite3.connect("", check_same_thread=False)  # a file without a name, which goes when this is closed
    made.execute("PRAGMA journal_mode = OFF")
    made.execute("CREATE TABLE noted (block BLOB PRIMARY KEY) WITHOUT ROWID")
    return made
