"""Requests with ids beside an entity of f4ffef15, which keeps no receipts: ``make released``."""

import asyncio
import os
import shutil
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Node
from agentbus._lowlevel import with_request_id
from agentbus.errors import Busy, SchemaMismatch
from agentbus.testing import Cluster
from bench._harness.waiting import poll_until
from tests.entities import journal
from tests.entities.journal import Journal, Lines, Read, lines, status

PROGRAM = """
import asyncio, sys
from agentbus import Node
from journal import Journal

async def main():
    async with Node(sys.argv[1], agents=[Journal()]):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@asynccontextmanager
async def released_copy(folder, url):
    shutil.copy(journal.__file__, folder)
    environment = {**os.environ, "PYTHONPATH": str(Path(os.environ["AGENTBUS_RELEASED"], "f4ffef15"))}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PROGRAM, url, cwd=folder, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        await process.stdout.readuntil(b"ready\n")
        yield
    finally:
        process.stdin.close()
        await process.communicate()


async def test_released_copy_refuses_explicit_ids_and_leaves_receipts_intact(tmp_path):
    async with Cluster(1) as cluster, Node(cluster.url) as web:
        async with Node(cluster.url, agents=[Journal()]):
            assert await lines(web, "k", "first", id="first") == ["first"]
        async with released_copy(tmp_path, cluster.url):
            for to, text in (("journal", "x"), (None, "x"), ("journal", "x" * 2_000_000)):
                with pytest.raises(SchemaMismatch, match="with id="):
                    await web.request(Read(key="k", text=text), Lines, to=to, id="refused", timeout_s=30)
            assert await lines(with_request_id(web, "optional"), "k", "second") == ["first", "second"]
            async with Node(cluster.url, agents=[Journal()]) as new:
                await poll_until(lambda: len(status(new).partitions) == 8)
                for key in map(str, range(20)):
                    calls = [lines(web, key, "x", id="mixed") for _ in range(4)]
                    results = await asyncio.gather(*calls, return_exceptions=True)
                    assert all(each == ["x"] or isinstance(each, Busy | SchemaMismatch) for each in results)
                    assert await lines(web, key) == (["x"] if ["x"] in results else [])
        async with Node(cluster.url, agents=[Journal()]):
            assert await lines(web, "k", "first", id="first") == ["first"]
