"""Content for a group: its members read it, all others may only keep it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._add import Addition, add
from agentbus.content._cid import RAW, cid_of
from agentbus.content._dag_pb import DagLink, NodeKind
from agentbus.content._dag_pb import DagNode as Block
from agentbus.content._file_dag import write_node
from agentbus.content.store import Tree
from agentbus.errors import ConfigurationError, ContentFailed, Unauthorized
from agentbus.security import KeyPair
from agentbus.security.sealing import GroupKeeper, GroupMember

URL = "memory://groups"
PAIRS = {name: KeyPair.create() for name in ("boss", "anna", "bert", "carl")}
DATA = os.urandom(2_500_000)
CLOSED = "encrypted for group 'finance', and no agent on this node was a member"


class Company:
    """A group's keeper, and a node with a store of its own for everybody."""

    def __init__(self, folder: Path, members: tuple[str, ...]) -> None:
        self.folder = folder
        self.keeper = GroupKeeper("finance", PAIRS["boss"], self.keys(members))
        self.members = {
            name: GroupMember("finance", pair, PAIRS["boss"].public) for name, pair in PAIRS.items() if name != "boss"
        }
        self.nodes: dict[str, Node] = {}

    @staticmethod
    def keys(names: tuple[str, ...]) -> list[str]:
        return [PAIRS[name].public for name in names]

    async def set(self, *names: str) -> None:
        """Changes the group. Returns when its members know the new key."""
        await self.keeper.set_members(self.keys(names))
        await self.told(*names)

    async def told(self, *names: str) -> None:
        for name in names:
            while await self.members[name].ready() != self.keeper.epoch:  # noqa: ASYNC110 - it has no event
                await asyncio.sleep(0)

    async def put(self, name: str, source: bytes | Path | AsyncIterator[bytes] = DATA) -> str:
        return await self.nodes[name].content.put(source, group="finance")

    async def read(self, name: str, cid: str) -> bytes:
        async with self.nodes[name].content.open(cid) as file:
            return await file.read()


@asynccontextmanager
async def company(folder: Path, *members: str) -> AsyncGenerator[Company]:
    made = Company(folder, members)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(Node(URL, agents=[made.keeper]))
        for name, agent in made.members.items():
            node = Node(URL, agents=[agent], content=folder / name)
            made.nodes[name] = await stack.enter_async_context(node)
        await made.told(*members)
        yield made


async def test_members_read_what_others_can_only_keep(tmp_path: Path) -> None:
    async with company(tmp_path, "anna", "bert") as they:
        cid = await they.put("anna")
        assert await they.read("anna", cid) == await they.read("bert", cid) == DATA
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.read("carl", cid)
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.nodes["carl"].content.save(cid, tmp_path / "file")
        assert not (tmp_path / "file").exists()


async def test_members_seek_in_an_encrypted_file(tmp_path: Path) -> None:
    edge = (1 << 20) - 48
    async with company(tmp_path, "anna", "bert") as group:
        cid = await group.put("anna")
        for starts in ([len(DATA) - 9, 0, edge - 1, edge, 2 * edge + 31, len(DATA), len(DATA) + (5 << 20), 7], [3]):
            async with group.nodes["bert"].content.open(cid) as file:
                for start in starts:
                    await file.seek(start)
                    assert await file.read(100) == DATA[start : start + 100]


async def test_a_copy_that_its_holder_cannot_read_is_as_good(tmp_path: Path) -> None:
    async with company(tmp_path, "anna", "bert") as they:
        cid = await they.put("anna")
        await they.nodes["carl"].content.pin(cid)
        await they.nodes["anna"].stop()
        assert await they.read("bert", cid) == DATA


async def test_who_joins_later_reads_what_is_added_later(tmp_path: Path) -> None:
    async with company(tmp_path, "anna", "bert") as they:
        before = await they.put("anna")
        await they.set("anna", "carl")  # bert has left
        after = await they.put("anna", b"about bert")
        assert await they.read("carl", after) == b"about bert"
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.read("carl", before)
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.read("bert", after)


async def test_content_outlives_the_key_of_its_group(tmp_path: Path) -> None:
    async with company(tmp_path, "anna", "bert") as they:
        cid = await they.put("anna")
        for _ in range(10):  # more than the keys that a member keeps
            await they.set("anna", "bert", "carl")
            await they.set("anna", "bert")
        assert await they.read("bert", cid) == DATA


async def test_folders_are_encrypted_file_by_file(tmp_path: Path) -> None:
    folder = tmp_path / "books"
    (folder / "2024").mkdir(parents=True)
    files = {"sum.txt": b"12", "2024/all.csv": DATA, "2024/none": b""}
    for name, data in files.items():
        (folder / name).write_bytes(data)
    (folder / "latest").symlink_to("2024/all.csv")
    async with company(tmp_path, "anna", "bert") as they:
        cid = await they.put("anna", folder)
        assert [entry.name for entry in await they.nodes["carl"].content.ls(cid)] == ["2024", "latest", "sum.txt"]
        await they.nodes["bert"].content.save(cid, tmp_path / "copy")
        assert {name: (tmp_path / "copy" / name).read_bytes() for name in files} == files
        assert os.readlink(tmp_path / "copy/latest") == "2024/all.csv"
        assert await they.read("bert", f"{cid}/2024/all.csv") == DATA
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.read("carl", f"{cid}/sum.txt")
        with pytest.raises(Unauthorized, match=CLOSED):
            await they.nodes["carl"].content.save(cid, tmp_path / "none")
        assert not (tmp_path / "none").exists()


async def test_a_stream_is_encrypted_as_it_comes(tmp_path: Path) -> None:
    async def stream() -> AsyncIterator[bytes]:
        for at in range(0, len(DATA), 99_999):
            yield DATA[at : at + 99_999]

    async with company(tmp_path, "anna", "bert") as they:
        cid = await they.put("anna", stream())
        assert b"".join([part async for part in _parts(they.nodes["bert"], cid)]) == DATA


async def _parts(node: Node, cid: str) -> AsyncIterator[bytes]:
    async with node.content.open(cid) as file:
        assert await file.size() == len(DATA)
        async for part in file:
            yield part


async def test_who_is_no_member_encrypts_nothing(tmp_path: Path) -> None:
    async with company(tmp_path, "anna") as they:
        with pytest.raises(ConfigurationError, match=r"no agent of this node belongs to this group. Add .*GroupMember"):
            await they.nodes["anna"].content.put(DATA, group="sales")
        with pytest.raises(Unauthorized, match="can't seal for group 'finance'"):
            await they.put("carl")
        assert not list(they.nodes["carl"].content_door.station().store().trees())


async def test_a_file_that_only_looks_encrypted_is_read_as_it_is(tmp_path: Path) -> None:
    """Anybody may put a file together of a small block and another one."""
    async with Node(URL, content=tmp_path) as node:
        parts = [b"not", b" a lock"]
        with Addition(node.content_door.station().store(), Tree(realm="default", pinned=True)) as addition:
            links = tuple(DagLink("", len(part), cid_of(RAW, part)) for part in parts)
            for link, part in zip(links, parts, strict=True):
                addition.write(link.cid, part)
            sizes = tuple(map(len, parts))
            cid = addition.finish(write_node(Block(NodeKind.FILE, links, size=sum(sizes), sizes=sizes), addition.write))
        async with node.content.open(str(cid)) as file:
            assert await file.read() == b"not a lock"


async def test_a_file_that_changes_is_not_encrypted(tmp_path: Path) -> None:
    file = tmp_path / "growing"
    file.write_bytes(DATA)
    async with company(tmp_path, "anna") as they:

        def grow(_done: int, _total: int) -> None:
            with file.open("ab") as more:
                more.write(b"more")

        station = they.nodes["anna"].content_door.station()
        terms = Tree(realm="default", group="finance")
        with pytest.raises(ContentFailed, match="changed while it was read"):
            add(Addition(station.store(), terms, station.hosted), file, grow)
