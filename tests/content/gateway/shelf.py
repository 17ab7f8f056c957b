"""A store with content to give, for the tests of the gateway."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from agentbus.content._cid import RAW, Buffer, Cid, cid_of
from agentbus.content._dag_pb import DagLink, DagNode, NodeKind
from agentbus.content._file_dag import Write, write_node
from agentbus.content._folder_dag import build_folder
from agentbus.content.store import BlockStore, Tree

Build = Callable[[Write], DagLink]


def open_store(folder: Path) -> BlockStore:
    return BlockStore(folder / "store", limit=1 << 30)


def add(
    store: BlockStore,
    build: Build,
    *,
    public: bool = True,
    realm: str = "default",
    whole: bool = True,
    expires_us: int = 0,
) -> Cid:
    """Adds what `build` makes, and returns its address."""
    tree = store.begin(Tree(realm=realm, public=public, pinned=not expires_us, expires_us=expires_us))
    link = build(lambda cid, data: store.write(tree, cid, data))
    if whole:
        store.finish(tree, link.cid, link.size)
    store.commit()
    return link.cid


def piece(data: bytes) -> Build:
    """A file of one block."""

    def build(write: Write) -> DagLink:
        cid = cid_of(RAW, data)
        write(cid, data)
        return DagLink("", len(data), cid)

    return build


def file(*pieces: bytes | Build) -> Build:
    """A file of several blocks, or of other files."""

    def build(write: Write) -> DagLink:
        links, sizes = list[DagLink](), list[int]()
        for part in pieces:
            size = 0

            def write_part(cid: Cid, data: Buffer) -> None:
                nonlocal size
                size += len(data) if cid.codec == RAW else 0
                write(cid, data)

            links.append((piece(part) if isinstance(part, bytes) else part)(write_part))
            sizes.append(size)
        return write_node(DagNode(NodeKind.FILE, tuple(links), size=sum(sizes), sizes=tuple(sizes)), write)

    return build


def folder(**entries: Build) -> Build:
    """A folder."""
    return lambda write: build_folder([build(write)._replace(name=name) for name, build in entries.items()], write)


def raw(data: bytes) -> Cid:
    return cid_of(RAW, data)
