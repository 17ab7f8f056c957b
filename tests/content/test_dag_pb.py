"""Nodes are read with their limits: whatever is no node is a quick error."""

from __future__ import annotations

import tracemalloc
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus.content._cid import DAG_PB, MAX_BLOCK, RAW, Cid, cid_of
from agentbus.content._dag_pb import DagLink, DagNode, NodeKind, decode_node, encode_node, links
from agentbus.errors import ContentInvalid

from .blocks import field, link, unixfs

EMPTY = cid_of(RAW, b"")
SIZES = st.integers(0, 2**62)
CIDS = st.builds(Cid, st.sampled_from([RAW, DAG_PB]), st.binary(min_size=32, max_size=32))
NAMES = st.text(st.characters(codec="utf-8"), max_size=20)


@given(
    st.lists(st.builds(DagLink, NAMES, SIZES, CIDS), max_size=5), st.sampled_from([NodeKind.FOLDER, NodeKind.SYMLINK])
)
def test_a_node_is_read_as_it_was_written(found: list[DagLink], kind: NodeKind) -> None:
    node = DagNode(kind, tuple(sorted(found, key=lambda link: link.name.encode())), b"target")
    data = encode_node(node)
    assert decode_node(data) == node
    assert links(cid_of(DAG_PB, data), data) == node.links
    assert links(cid_of(RAW, data), data) == ()


def test_the_size_of_a_file_is_that_of_its_pieces() -> None:
    sizes = (field(4, 5), field(4, 7))
    two = link(EMPTY) + link(EMPTY)
    assert decode_node(two + unixfs(NodeKind.FILE, field(2, b"abc"), *sizes)).size == 15
    assert decode_node(two + unixfs(NodeKind.FILE, field(3, 12), field(4, b"\x05\x07"))).sizes == (5, 7)
    assert decode_node(unixfs(NodeKind.FILE, field(7, 0o600), field(8, field(1, 99)))).size == 0


def test_a_link_is_read_whole_in_any_order_or_not_at_all() -> None:
    address, name, size = field(1, EMPTY.to_bytes()), field(2, b"cat.jpg"), field(3, 300)
    old = field(1, b"\x12\x20" + EMPTY.digest)
    for fields in (address + name + size, size + name + address, name + address + size):
        assert decode_node(field(2, fields) + unixfs(NodeKind.FOLDER)).links == (DagLink("cat.jpg", 300, EMPTY),)
    assert decode_node(field(2, address) + unixfs(NodeKind.FOLDER)).links == (DagLink("", 0, EMPTY),)
    assert decode_node(field(2, old + name + size) + unixfs(NodeKind.FOLDER)).links[0].cid == Cid(DAG_PB, EMPTY.digest)
    whole = address + name + size
    for length in {*range(len(whole))} - {len(address), len(address + name)}:
        with pytest.raises(ContentInvalid):
            decode_node(field(2, whole[:length]) + unixfs(NodeKind.FOLDER))


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"", "its type is missing"),
        (b"hello world\n", "a field of type 0|field|cut short"),
        (field(1, b"") + field(1, b""), "field 1"),
        (field(3, 5), "field 3"),
        (unixfs(NodeKind.FILE)[:-1], "a field longer than the block"),
        (field(1, field(1, 9)), "kind 9"),
        (b"\x0a\xff\xff\xff\xff\xff\xff\xff\x7f", "a field longer than the block"),
        (b"\xff" * 20, "more than 63 bits"),
        (field(2, b"") + unixfs(NodeKind.FOLDER), "a link without an address"),
        (field(2, field(1, EMPTY.to_bytes() + b"x")) + unixfs(NodeKind.FOLDER), "extra bytes follow"),
        (field(2, field(1, EMPTY.to_bytes()) + field(2, b"\xff")) + unixfs(NodeKind.FOLDER), "not valid Unicode"),
        (link(EMPTY) + unixfs(NodeKind.FILE), "size differs from the sum of its pieces"),
        (link(EMPTY) + unixfs(NodeKind.FILE, field(3, 9), field(4, 8)), "size differs from the sum of its pieces"),
        (unixfs(NodeKind.FILE, field(4, 8)), "more sizes than links"),
    ],
)
def test_what_is_no_node_says_why(data: bytes, says: str) -> None:
    with pytest.raises(ContentInvalid, match=says):
        decode_node(data)


@given(st.binary(max_size=200))
def test_any_bytes_are_a_node_or_a_typed_error(data: bytes) -> None:
    for tried in (data, unixfs(NodeKind.FILE, data), field(2, data) + unixfs(NodeKind.FOLDER)):
        with suppress(ContentInvalid):
            decode_node(tried)


@pytest.mark.parametrize(
    "data",
    [
        bytes(MAX_BLOCK + 1),
        unixfs(NodeKind.FILE, field(4, bytes(MAX_BLOCK - 100))),
        unixfs(NodeKind.FILE, b"\x20\x00" * (MAX_BLOCK // 2 - 100)),
        unixfs(NodeKind.FILE, *(field(number, 1) for number in range(5, 200_000))),
    ],
    ids=["large", "packed sizes", "sizes", "fields"],
)
def test_a_block_that_would_grow_in_memory_is_refused(data: bytes) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(ContentInvalid):
            decode_node(data)
        assert tracemalloc.get_traced_memory()[1] < 3 * MAX_BLOCK
    finally:
        tracemalloc.stop()


def test_a_name_that_is_no_text_is_to_be_renamed() -> None:
    with pytest.raises(ContentInvalid, match=r"'caf\\udce9' is not valid Unicode. Rename"):
        encode_node(DagNode(NodeKind.FOLDER, (DagLink("caf\udce9", 1, EMPTY),)))
