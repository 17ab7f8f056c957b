"""Encrypted files: what comes out is what went in, or nothing does."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentbus.content._cid import RAW, Buffer, Cid, cid_of
from agentbus.content._dag_pb import DagLink, DagNode, NodeKind, read_node
from agentbus.content._encrypted_files import SealedWalk, Sealer
from agentbus.content._file_dag import CHUNK, FileBuilder, FileWalk, write_node
from agentbus.errors import ContentInvalid

KEY = bytes(range(32))
FIRST = b"who may read it"


class Shelf(dict[Cid, bytes]):
    """Blocks in memory."""

    def write(self, cid: Cid, data: Buffer) -> None:
        self[cid] = bytes(data)

    def sealer(self, key: bytes = KEY) -> Sealer:
        cid = cid_of(RAW, FIRST)
        self.write(cid, FIRST)
        return Sealer(key, DagLink("", len(FIRST), cid), self.write)

    def sealed(self, *parts: bytes) -> Cid:
        """Encrypts a file."""
        builder = self.sealer().builder()
        for part in parts:
            builder.add(part)
        return builder.finish().cid

    def opened(self, root: Cid, key: bytes = KEY) -> bytes:
        """Decrypts a file."""
        node = read_node(root, self[root])
        walk = SealedWalk(root, node.sizes[0], node.size, key)
        found = bytearray()
        while (wanted := walk.wanted) is not None:
            found += walk.take(self[wanted])
        assert walk.size == len(found)
        return bytes(found)

    def pieces(self, root: Cid) -> list[bytes]:
        """The encrypted pieces of a file."""
        walk = FileWalk(root, len(FIRST))
        found = bytearray()
        while (wanted := walk.wanted) is not None:
            found += walk.take(self[wanted])
        return [bytes(found[at : at + CHUNK]) for at in range(0, len(found), CHUNK)]

    def put_together(self, pieces: Sequence[bytes]) -> Cid:
        """A file of encrypted pieces."""
        body, first = FileBuilder(self.write), self.sealer().first
        for piece in pieces:
            body.add(piece)
        sizes = first.size, sum(map(len, pieces))
        return write_node(DagNode(NodeKind.FILE, (first, body.finish()), size=sum(sizes), sizes=sizes), self.write).cid


@pytest.mark.parametrize("size", [0, 1, CHUNK - 49, CHUNK - 48, CHUNK - 47, CHUNK, 2 * CHUNK - 64, 2 * CHUNK - 63])
def test_a_file_comes_back_at_every_edge_of_a_piece(size: int) -> None:
    shelf, data = Shelf(), os.urandom(size)
    root = shelf.sealed(data)
    assert shelf.opened(root) == data
    assert all(len(block) <= CHUNK for block in shelf.values())


@settings(max_examples=20, deadline=None)
@given(st.lists(st.integers(0, 700_000), max_size=6))
def test_a_file_may_come_in_any_parts(sizes: list[int]) -> None:
    shelf, parts = Shelf(), [os.urandom(size) for size in sizes]
    assert shelf.opened(shelf.sealed(*parts)) == b"".join(parts)


def test_equal_files_are_encrypted_differently() -> None:
    shelf = Shelf()
    sealer = shelf.sealer()
    roots: list[Cid] = []
    for _ in range(2):
        builder = sealer.builder()
        builder.add(b"the same")
        roots.append(builder.finish().cid)
    assert roots[0] != roots[1]
    assert not any(b"the same" in block for block in shelf.values())


Change = Callable[[list[bytes], list[bytes]], list[bytes]]
CHANGES: dict[str, Change] = {
    "swapped": lambda own, _: [own[0], own[2], own[1], own[3]],
    "cut off": lambda own, _: own[:3],
    "all cut off": lambda own, _: [],
    "cut within a piece": lambda own, _: [*own[:3], own[3][:-1]],
    "repeated": lambda own, _: [own[0], own[1], own[1], own[2], own[3]],
    "repeated at the end": lambda own, _: [*own, own[3]],
    "left out": lambda own, _: [own[0], own[2], own[3]],
    "of another file": lambda own, other: [own[0], other[1], own[2], own[3]],
    "changed": lambda own, _: [own[0], own[1], bytes([own[2][0] ^ 1]) + own[2][1:], own[3]],
    "begun otherwise": lambda own, _: [bytes(32) + own[0][32:], *own[1:]],
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_pieces_stay_in_their_places(change: Change) -> None:
    shelf = Shelf()
    own, other = (shelf.pieces(shelf.sealed(os.urandom(3 * CHUNK + 5))) for _ in range(2))
    assert shelf.opened(shelf.put_together(own))
    with pytest.raises(ContentInvalid, match="changed, moved or left out"):
        shelf.opened(shelf.put_together(change(own, other)))


def test_another_key_opens_nothing() -> None:
    shelf = Shelf()
    root = shelf.sealed(b"secret")
    for key in (bytes(32), b"short"):
        with pytest.raises(ContentInvalid):
            shelf.opened(root, key)
