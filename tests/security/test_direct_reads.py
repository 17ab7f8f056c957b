"""Nodes read the replay records in batches if the server has no permissions that a direct get could bypass."""

from dataclasses import replace

import pytest

from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.transports._current_reads import read_batch
from agentbus.transports.nats import _direct_reads
from agentbus.transports.nats._direct_reads import MAX_BYTES, DirectBatch
from agentbus.transports.nats._snapshots import request
from bench._harness.nats_server import NatsServer
from tests.security.test_replay_claim_store import desks

SEEN = "agentbus_plant_seen"


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(_direct_reads, "FIRST_TRY_S", 600.0)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = NatsServer(tmp_path_factory.mktemp("server")).start()
    yield server
    server.stop(kill=True)


@pytest.mark.parametrize("lost", [None, 0, 1, 2])
async def test_a_batch_with_a_lost_reply_is_incomplete(lost):
    batch, common = DirectBatch(), {"Nats-Subject": "a", "Nats-Time-Stamp": "2026-01-01T00:00:00Z"}
    for last in range(3):
        if last != lost:
            batch.add(b"", {**common, "Nats-Sequence": str(last + 1), "Nats-Last-Sequence": str(last)})
    batch.add(b"", {"Status": "204", "Nats-Num-Pending": "0", "Nats-Last-Sequence": "3"})
    assert batch.is_complete() == (lost is None)


@pytest.mark.slow
async def test_a_batch_has_all_later_records_whatever_their_headers_claim(server):
    false_end = {"Status": "204", "Nats-Num-Pending": "0", "Nats-Last-Sequence": "0"}
    false_origin = {"Nats-Subject": "plant.seen.other.c.1", "Nats-Sequence": "999", "Nats-Time-Stamp": "never"}
    async with desks(server.url) as (one, _):
        shop = one.transport
        await shop.ensure_stream(seen_spec("plant", 1))
        pattern, stored = "plant.seen.*.c.*", []
        assert await read_batch(shop, SEEN, pattern, 0) == []
        for page, headers in enumerate([false_end, false_origin, {"Agentbus-Writer": "me"}]):
            await request(shop, f"plant.seen.shop.c.{page}", b"claims", headers=headers)
            stored.append(await shop.last(SEEN, pattern))
        assert await read_batch(shop, SEEN, pattern, 0) == stored
        assert await read_batch(shop, SEEN, pattern, stored[0].sequence) == stored[1:]
        for page in range(2):
            await request(shop, f"plant.seen.shop.c.{page}", bytes(MAX_BYTES))
        assert await read_batch(shop, SEEN, pattern, 0) is None


@pytest.mark.slow
async def test_a_stream_without_direct_reads_gives_no_batch_until_it_is_updated(server):
    spec = seen_spec("older", 1)
    async with desks(server.url) as (one, two):
        await one.transport.ensure_stream(replace(spec, direct_reads=False))
        assert await read_batch(one.transport, spec.name, ">", 0) is None
        await two.transport.ensure_stream(spec)
        assert await read_batch(two.transport, spec.name, ">", 0) == []
