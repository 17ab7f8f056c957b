"""Nodes of earlier releases and of this version share the claims of one durable name: ``make released``."""

import asyncio
import json
import os
from collections import Counter
from functools import partial
from itertools import permutations
from pathlib import Path

import pytest

from agentbus.security import _replay_claim_store
from agentbus.security._replay_claim_records import TENTATIVE
from agentbus.security._replay_claims import ClaimVerdict
from agentbus.transports.nats._snapshots import request
from bench._harness.nats_server import NatsServer
from tests.cli.commands import environment, line_with, python
from tests.security.test_claim_contention import verdict
from tests.security.test_replay_claim_store import desks

PROGRAM = """
import asyncio, json, sys
from types import SimpleNamespace
from agentbus.security._replay_claim_store import ClaimStore, PendingDelivery
from agentbus.transports import open_transport

async def main():
    def judge(subject, body, reply, headers):
        number, place = json.loads(body)
        if number < 0:
            store.complete("c", "s", b"s".ljust(16), -number, place)
            asyncio.ensure_future(store.flush()).add_done_callback(lambda _: link.send(reply, b'{"verdict": "DONE"}'))
            return
        then = lambda verdict: link.send(reply, json.dumps({"verdict": getattr(verdict, "name", "")}).encode())
        store.judge("c", PendingDelivery("s", b"s".ljust(16), number, SimpleNamespace(sequence=place), number, then))

    link = open_transport(sys.argv[1], name="old")
    await link.connect()
    store = ClaimStore(link, "city", node="old", age_s=3600.0, writer="old", replicas=1)
    link.subscribe("judge", judge)
    print("ready", flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.parametrize("release", [pytest.param("abe12dce", marks=pytest.mark.extended), "9c994d1a"])
async def test_old_and_new_nodes_refuse_copies_of_each_others_events(tmp_path, monkeypatch, release):
    async def old(number, place):
        reply = await request(one.transport, "judge", json.dumps([number, place]).encode())
        return ClaimVerdict[reply["verdict"]]

    monkeypatch.setattr(_replay_claim_store, "CONTENDED_ATTEMPTS", 1)
    monkeypatch.setattr(_replay_claim_store, "FRESH_S", 600.0)
    released = environment(PYTHONPATH=str(Path(os.environ["AGENTBUS_RELEASED"], release)))
    server = NatsServer(tmp_path).start()
    try:
        async with (
            python("-c", PROGRAM, server.url, cwd=tmp_path, env=released) as process,
            desks(server.url) as (one, two),
        ):
            await line_with(process.stdout, "ready")
            nodes = [old, partial(verdict, one.positions), partial(verdict, two.positions)]
            for number, (first, second) in enumerate(permutations(nodes, 2), 1):
                assert await first(number, 10) is ClaimVerdict.FIRST
                assert await second(number, 11) is ClaimVerdict.COPY
                assert await second(number, 10) is ClaimVerdict.AGAIN
            assert await old(7, 10) is await nodes[1](8, 10) is ClaimVerdict.FIRST
            assert TENTATIVE in (await one.transport.last("agentbus_city_seen", "city.seen.one.c.s")).headers
            assert await old(8, 11) is ClaimVerdict.COPY
            for number in range(9, 100):
                found = await asyncio.gather(*(node(number, place) for place, node in enumerate(nodes, 1)))
                assert Counter(found) == {ClaimVerdict.FIRST: 1, ClaimVerdict.COPY: 2}

            assert await old(100, 10) is ClaimVerdict.FIRST
            assert await nodes[1](101, 10) is ClaimVerdict.FIRST
            await old(-100, 10)  # A negative number completes the event.
            assert [await nodes[1](100, place) for place in (10, 11)] == [ClaimVerdict.DONE] * 2
            one.complete(101, 10)
            await one.positions.flush()
            assert [await old(101, place) for place in (10, 11)] == [ClaimVerdict.DONE] * 2
    finally:
        server.stop(kill=True)
