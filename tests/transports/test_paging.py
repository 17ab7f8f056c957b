"""A paged list has every entry that exists during the whole listing, however the list changes between its pages."""

import random

import pytest

from agentbus.transports.nats._paging import list_entries, list_subjects
from agentbus.transports.nats._snapshots import call
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer

LIMIT = 100
KEPT = {f"{number:04}.kept" for number in range(0, 1000, 2)}
OTHERS = {f"{number:04}.other" for number in range(1, 1000, 2)}


def changing_list(added, removed, form):
    """Page as nats-server does, whose pages of subjects are too large for a quick test."""
    names, rng, requests = KEPT | OTHERS, random.Random(1), []

    async def fetch(request):
        requests.append(request)
        assert len(requests) < 100, "the listing does not end"
        page = sorted(names)[request["offset"] :][:LIMIT]
        reply = {"total": len(names), "limit": LIMIT, **form(page)}
        names.difference_update(sorted(names - KEPT)[:removed])
        names.update(f"{rng.randrange(100):04}.{rng.random()}" for _ in range(added))
        return reply

    return fetch


@pytest.mark.parametrize(("added", "removed"), [(0, 0), (1, 0), (50, 0), (0, 1), (0, 60), (0, 500), (30, 70)])
async def test_paging_lists_all_lasting_subjects_and_consumers(added, removed):
    fetch = changing_list(added, removed, lambda page: {"state": {"subjects": dict.fromkeys(page, 1)}})
    assert (await list_subjects(fetch, ">")).keys() >= KEPT

    def consumers(page):
        return {
            "consumers": [{"name": name} for name in page if name[3] != "0"],
            "missing": [name for name in page if name[3] == "0"],
        }

    entries, missing = await list_entries(changing_list(added, removed, consumers), "consumers")
    names = [each["name"] for each in entries] + missing
    assert (set(names) >= KEPT, len(names)) == (True, len(set(names)))


@pytest.mark.slow
async def test_paging_lists_a_real_servers_consumers_while_some_are_deleted(tmp_path):
    server, names = NatsServer(tmp_path).start(), [f"c{number:03}" for number in range(400)]
    transport = NatsTransport(server.url)
    try:
        await transport.connect()
        await call(transport, "STREAM.CREATE.s", {"name": "s", "storage": "memory"})
        for name in names:
            await call(transport, f"CONSUMER.CREATE.s.{name}", {"stream_name": "s", "config": {"durable_name": name}})
        doomed = names[:200]

        async def fetch(request):
            page = await call(transport, "CONSUMER.LIST.s", request)
            while doomed:
                await call(transport, f"CONSUMER.DELETE.s.{doomed.pop()}")
            return page

        entries, missing = await list_entries(fetch, "consumers")
        assert ([each["name"] for each in entries], missing) == (names, [])
    finally:
        await transport.close()
        server.kill()
