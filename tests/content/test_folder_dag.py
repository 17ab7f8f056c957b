"""Folders become blocks, and are listed without trust in whoever made them."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentbus.content import _folder_dag as folders
from agentbus.content._cid import DAG_PB, RAW, Cid, cid_of
from agentbus.content._dag_pb import DagLink, NodeKind, read_node
from agentbus.content._folder_dag import FolderWalk, build_folder, build_symlink, check_name, name_hash, read_folder
from agentbus.errors import ContentInvalid

from .blocks import Blocks, field, link, unixfs

LEAF = cid_of(RAW, b"")
NAMES = st.text(st.characters(codec="utf-8", exclude_characters="/\0"), min_size=1, max_size=40)
SHARD = (field(5, 0x22), field(6, 256))


def test_the_hash_of_a_name_is_murmur3() -> None:
    """Values of the Python package mmh3 5.2.0: `hash64(name, x64arch=True, signed=False)[0]`."""
    names = {"": 0, "hello": 0xCBD8A7B341BD9B02, "hello, world": 0x342FAC623A5EBC8E}
    names |= {"The quick brown fox jumps over the lazy dog.": 0xCD99481F9EE902C9}
    assert {name: name_hash(name) for name in names} == names


@settings(max_examples=50)
@given(st.sets(NAMES.filter(lambda name: name not in {".", ".."}), max_size=50), st.booleans())
def test_a_folder_lists_what_was_put_in(names: set[str], sharded: bool) -> None:
    blocks = Blocks()
    entries = {DagLink(name, number, LEAF) for number, name in enumerate(names)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(folders, "SPLIT", 0 if sharded else 1 << 20)
        root = build_folder(entries, blocks.write).cid
    assert read_node(root, blocks[root]).kind == (NodeKind.SHARD if sharded else NodeKind.FOLDER)
    assert set(read_folder(root, blocks.get_checked)) == entries
    for entry in entries:
        assert list(read_folder(root, blocks.get_checked, entry.name)) == [entry]
    assert list(read_folder(root, blocks.get_checked, "/")) == []


def test_one_entry_of_a_large_folder_needs_few_blocks() -> None:
    blocks = Blocks()
    root = build_folder([DagLink(f"{number}", 0, LEAF) for number in range(8000)], blocks.write).cid
    walk, taken = FolderWalk(root, "4711"), 0
    found: list[DagLink] = []
    while walk.wanted:
        found += walk.take(blocks[walk.wanted])
        taken += 1
    assert found == [DagLink("4711", 0, LEAF)]
    assert taken <= 3 < len(blocks)


@pytest.mark.parametrize("name", ["", ".", "..", "/etc/passwd", "../up", "a/b", "a\0b"])
def test_an_entry_that_leads_out_of_its_folder_is_refused(name: str) -> None:
    blocks = Blocks()
    with pytest.raises(ContentInvalid, match=r"not a valid file name here\. Rename it"):
        build_folder([DagLink(name, 0, LEAF)], blocks.write)
    root = blocks.node(link(LEAF, name) + unixfs(NodeKind.FOLDER))
    with pytest.raises(ContentInvalid, match="not a valid file name here"):
        list(read_folder(root, blocks.get_checked))
    if name:
        root = blocks.node(link(LEAF, f"{name_hash(name) >> 56:02X}{name}") + unixfs(NodeKind.SHARD, *SHARD))
        with pytest.raises(ContentInvalid, match="not a valid file name here"):
            list(read_folder(root, blocks.get_checked))


@pytest.mark.parametrize("name", ["..\\up", "C:", "a:stream", "nul", "COM1.txt", "end.", "end ", "what?"])
def test_names_that_windows_takes_for_others_are_refused_there_alone(name: str) -> None:
    check_name(name, windows=False)
    with pytest.raises(ContentInvalid, match="Rename"):
        check_name(name, windows=True)


def test_two_entries_of_one_name_are_refused() -> None:
    blocks = Blocks()
    with pytest.raises(ContentInvalid, match="two entries with the same name"):
        build_folder([DagLink("a", 0, LEAF), DagLink("a", 1, LEAF)], blocks.write)
    with pytest.raises(ContentInvalid, match="two entries with the same name"):
        list(read_folder(blocks.node(link(LEAF, "a") * 2 + unixfs(NodeKind.FOLDER)), blocks.get_checked))


def shard(blocks: Blocks, below: Cid, name: str = "") -> Cid:
    """A shard of which all places lead to one block."""
    links = b"".join(link(below, f"{place:02X}{name}") for place in range(256))
    return blocks.node(links + unixfs(NodeKind.SHARD, *SHARD))


def test_a_few_shards_that_stand_for_endless_entries_are_refused() -> None:
    blocks = Blocks()
    root = shard(blocks, LEAF, "a")
    for _ in range(7):
        root = shard(blocks, root)
    with pytest.raises(ContentInvalid, match="'a' in the wrong slot"):
        list(read_folder(root, blocks.get_checked))
    root = blocks.node(unixfs(NodeKind.SHARD, *SHARD))
    assert list(read_folder(root, blocks.get_checked)) == []
    with pytest.raises(ContentInvalid, match="two entries in one slot, or an empty shard"):
        list(read_folder(shard(blocks, root), blocks.get_checked))
    for _ in range(9):
        root = shard(blocks, root)
    with pytest.raises(ContentInvalid, match="sharded in an unsupported way"):
        list(read_folder(root, blocks.get_checked))


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (unixfs(NodeKind.FILE), "is a file, not a folder"),
        (unixfs(NodeKind.SHARD), "in an unsupported way"),
        (unixfs(NodeKind.SHARD, field(5, 0x22), field(6, 2**60)), "in an unsupported way"),
        (link(LEAF, "xyz") + unixfs(NodeKind.SHARD, *SHARD), "an entry without a valid slot"),
        (link(LEAF, "A") + unixfs(NodeKind.SHARD, *SHARD), "an entry without a valid slot"),
    ],
)
def test_what_is_no_folder_says_why(data: bytes, says: str) -> None:
    blocks = Blocks()
    with pytest.raises(ContentInvalid, match=says):
        list(read_folder(blocks.node(data), blocks.get_checked))


def test_a_raw_piece_is_no_folder_whatever_its_bytes_say() -> None:
    data = unixfs(NodeKind.FOLDER)
    with pytest.raises(ContentInvalid, match="not a folder"):
        FolderWalk(cid_of(RAW, data)).take(data)


def test_a_symlink_keeps_its_target() -> None:
    blocks = Blocks()
    cid = build_symlink("../Übung", blocks.write).cid
    node = read_node(cid, blocks[cid])
    assert (cid.codec, node.kind, node.data.decode()) == (DAG_PB, NodeKind.SYMLINK, "../Übung")
