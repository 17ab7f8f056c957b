"""This version continues the decision log of a release, with its ids and its full segments: ``make released``."""

import asyncio
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.ledger import verify

from . import council
from .council import agents, move
from .releases import run_writer, source_of


@pytest.mark.parametrize(
    ("commit", "count"),
    [
        ("abe12dce", 3),
        ("e9b7e353", 3),
        pytest.param("abe12dce", 260, marks=pytest.mark.extended),
        pytest.param("e9b7e353", 260, marks=pytest.mark.extended),
    ],
)
async def test_decisions_of_a_release_are_enacted_again_and_keep_their_ids(server, commit, count):
    stored = run_writer(source_of(commit), council, server.url, str(count))
    enacted = asyncio.Queue()
    async with Node(server.url, agents=agents(enacted.put_nowait)) as node:
        assert [await enacted.get() for _ in range(count)] == stored.decisions
        assert [await move(node, text) for text in ("1", "new", str(count - 1), "new")] == [1, count, count - 1, count]
    assert (await asyncio.to_thread(verify, Path("log"))).ok
