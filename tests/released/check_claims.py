"""The replay claims that a release has stored still expose the copies of its signed events: ``make released``."""

import pytest

from agentbus.security._replay_claims import ClaimVerdict
from tests.security.test_replay_claim_store import desks

from .releases import run, source_of

PROGRAM = """
import asyncio, sys
from types import SimpleNamespace
from agentbus.security._replay_claim_store import ClaimStore, PendingDelivery
from agentbus.transports import open_transport

async def main():
    link = open_transport(sys.argv[1], name="old")
    await link.connect()
    store = ClaimStore(link, "city", node="old", age_s=3600.0, writer="old", replicas=1)
    stream = b"s".ljust(16)
    for number in (1, 2):
        judged = asyncio.Future()
        store.judge("c", PendingDelivery("s", stream, number, SimpleNamespace(sequence=10), number, judged.set_result))
        assert (await judged).name == "FIRST"
    store.complete("c", "s", stream, 1, 10)
    await store.flush()
    store.close()
    await link.close()

asyncio.run(main())
"""


@pytest.mark.parametrize("commit", ["abe12dce", "9c994d1a", "e9b7e353"])
async def test_completed_and_open_claims_of_a_release_are_respected(server, commit):
    run(source_of(commit), "-c", PROGRAM, server.url)
    async with desks(server.url) as (one, two):
        assert [await one.verdict(1, place) for place in (10, 11)] == [ClaimVerdict.DONE] * 2
        assert await one.verdict(2, 11) is ClaimVerdict.COPY
        assert await two.verdict(2, 10) is ClaimVerdict.AGAIN
        assert await two.verdict(3, 12) is ClaimVerdict.FIRST
