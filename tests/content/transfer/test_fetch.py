"""Downloads between nodes, in memory and on a real nats-server."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import pytest

from agentbus.content._cid import RAW, cid_of
from agentbus.content.store import Tree
from agentbus.errors import Closed, ContentNotFound
from harness.nats_server import NatsServer

from .nodes import REALM, Falsifying, Interrupted, Losing, Sent, peer


@pytest.fixture(params=["memory", "nats"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "memory":
        yield "memory://hall"
    else:
        server = NatsServer(tmp_path, jetstream=False).start()
        yield server.url
        server.stop(kill=True)


@pytest.mark.parametrize("size", [0, 1, 100_000, 1 << 20, 10_000_000])
async def test_fetch_brings_a_file_of_any_size(url: str, tmp_path: Path, size: int) -> None:
    data = Random(size).randbytes(size)
    async with peer(url, "a", tmp_path) as holder, peer(url, "b", tmp_path) as asker:
        root = holder.add(data)
        seen: list[tuple[int, int]] = []
        fetch = asker.exchange.fetch(root, port=asker.port, progress=lambda done, total: seen.append((done, total)))
        await fetch.done()
        (tree,) = asker.store.trees(root=root, realm=REALM)
        assert (tree.complete, tree.pinned) == (True, False)
        assert seen[-1] == (tree.size, tree.size)
        assert 0 <= tree.size - size < 1000
        assert asker.store.has([root]) == [True]


async def test_fetch_counts_a_root_once_that_another_download_has_brought(url: str, tmp_path: Path) -> None:
    data = Random(2).randbytes(3 << 20)
    async with peer(url, "a", tmp_path) as holder, peer(url, "b", tmp_path) as asker:
        root = holder.add(data)
        block = holder.store.get(root)
        assert block is not None
        asker.store.write(asker.store.begin(Tree(root=cid_of(RAW, b"a folder"), realm=REALM)), root, block)
        asker.store.commit()
        await asker.exchange.fetch(root, port=asker.port).done()
        (tree,) = asker.store.trees(root=root, realm=REALM)
        assert (tree.complete, tree.size) == (True, len(data) + len(block))


@pytest.mark.slow
async def test_fetch_of_what_nobody_has_says_so(url: str, tmp_path: Path) -> None:
    async with peer(url, "a", tmp_path) as holder, peer(url, "b", tmp_path) as asker:
        root = holder.add(b"secret")
        holder.refused.add("b")
        with pytest.raises(ContentNotFound, match="no reachable node has"):
            await asker.exchange.fetch(root, port=asker.port).done()


@pytest.mark.slow
@pytest.mark.sampled(1)
async def test_fetch_by_many_nodes_takes_one_upload(url: str, tmp_path: Path) -> None:
    data = Random(1).randbytes(20 << 20)
    async with AsyncExitStack() as stack:
        holder, *askers = [await stack.enter_async_context(peer(url, name, tmp_path)) for name in "habcde"]
        root = holder.add(data)
        sent = Sent(holder.bus.transport)
        holder.send_by(sent)
        fetches = [asker.exchange.fetch(root, port=asker.port) for asker in askers]
        await asyncio.gather(*(fetch.done() for fetch in fetches))
        assert all(asker.store.get(root) for asker in askers)
        assert not any(asker.blamed for asker in askers)
        assert sent.octets < 2 * len(data)


@pytest.mark.slow
async def test_fetch_goes_on_with_another_holder(url: str, tmp_path: Path) -> None:
    """Of three holders, one lies and one goes away in the middle."""
    data = Random(1).randbytes(30 << 20)
    async with AsyncExitStack() as stack:
        honest, liar, asker = [await stack.enter_async_context(peer(url, name, tmp_path)) for name in "abc"]
        leaving = peer(url, "d", tmp_path)
        left = await leaving.__aenter__()
        for holder in (honest, liar, left):
            root = holder.add(data)
        liar.send_by(Falsifying(liar.bus.transport))
        gone: list[asyncio.Task[object]] = []

        def progress(done: int, total: int) -> None:
            if done > len(data) // 3 and not gone:
                gone.append(asyncio.create_task(leaving.__aexit__(None, None, None)))

        await asker.exchange.fetch(root, port=asker.port, progress=progress).done()
        await asyncio.gather(*gone)
        assert gone
        assert asker.blamed == [liar.bus.inbox]


async def test_fetch_asks_holders_anew_after_a_lost_link(url: str, tmp_path: Path) -> None:
    async with peer(url, "a", tmp_path) as holder, peer(url, "b", tmp_path) as asker:
        root = holder.add(b"one block")
        link = Interrupted(asker.bus.transport)
        asker.send_by(link)
        holder.send_by(Losing(holder.bus.transport, lambda: setattr(link, "cut", True)))
        await asker.exchange.fetch(root, port=asker.port).done()
        assert link.questions == 2
        assert asker.store.get(root) == b"one block"


@pytest.mark.slow
@pytest.mark.sampled(1)
async def test_fetch_that_was_closed_goes_on_where_it_stopped(url: str, tmp_path: Path) -> None:
    data = Random(1).randbytes(60 << 20)
    async with peer(url, "a", tmp_path) as holder:
        root = holder.add(data)
        half = asyncio.Event()
        async with peer(url, "b", tmp_path) as asker:
            fetch = asker.exchange.fetch(
                root, port=asker.port, progress=lambda done, _: half.set() if done > len(data) // 2 else None
            )
            await half.wait()
            await fetch.close()
            with pytest.raises(Closed):
                await fetch.done()
        sent = Sent(holder.bus.transport)
        holder.send_by(sent)
        async with peer(url, "b", tmp_path) as asker:
            await asker.exchange.fetch(root, port=asker.port).done()
            assert sent.octets < 0.6 * len(data)


@pytest.mark.slow
async def test_block_comes_before_others(url: str, tmp_path: Path) -> None:
    data = Random(1).randbytes(40 << 20)
    async with peer(url, "a", tmp_path) as holder, peer(url, "b", tmp_path) as asker:
        root = holder.add(data)
        seen: list[int] = []
        fetch = asker.exchange.fetch(root, port=asker.port, progress=lambda done, _: seen.append(done))
        last = cid_of(RAW, data[39 << 20 :])
        assert await fetch.block(last) == data[39 << 20 :]
        assert max(seen, default=0) < len(data) // 2  # The block may arrive before the first progress report.
        await fetch.done()
        assert await fetch.block(last) == data[39 << 20 :]
