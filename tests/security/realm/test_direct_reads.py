"""Nodes read the replay records in batches where the realm allows it, and quietly do without them elsewhere."""

import pytest

from agentbus.security._replay_claim_store import ClaimStore
from agentbus.security._replay_claims import FIRST, ClaimVerdict
from agentbus.security.realm import Layout, _account_jwts
from agentbus.security.realm._site_permissions import with_sites
from agentbus.transports._current_reads import read_batch
from agentbus.transports.nats import _direct_reads
from agentbus.transports.nats._direct_reads import MAX_BYTES, DirectBatch
from agentbus.transports.nats._snapshots import call, request
from tests.security.test_claim_contention import verdict

from .test_write_isolation import SEEN, connected


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(_direct_reads, "FIRST_TRY_S", 600.0)


def test_a_realm_with_sites_allows_no_direct_get():
    roles = with_sites(Layout(realm="plant")).values()
    assert [subject for role in roles for subject in role.publish if "DIRECT" in subject] == []


@pytest.mark.parametrize("lost", [None, 0, 1, 2])
async def test_a_batch_with_a_lost_reply_is_incomplete(lost):
    batch, common = DirectBatch(), {"Nats-Subject": "a", "Nats-Time-Stamp": "2026-01-01T00:00:00Z"}
    for last in range(3):
        if last != lost:
            batch.add(b"", {**common, "Nats-Sequence": str(last + 1), "Nats-Last-Sequence": str(last)})
    batch.add(b"", {"Status": "204", "Nats-Num-Pending": "0", "Nats-Last-Sequence": "3"})
    assert batch.is_complete() == (lost is None)


@pytest.mark.slow
async def test_a_batch_has_all_later_records_whatever_their_headers_claim(world):
    false_end = {"Status": "204", "Nats-Num-Pending": "0", "Nats-Last-Sequence": "0"}
    false_origin = {"Nats-Subject": "plant.seen.other.c.1", "Nats-Sequence": "999", "Nats-Time-Stamp": "never"}
    async with world.enroller(), connected(world.identity("shop")) as shop:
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
@pytest.mark.parametrize("missing", ["nothing", "the permission", "the stream's setting"])
async def test_nodes_share_claims_without_a_fault(worlds, monkeypatch, missing):
    if missing == "the permission":
        monkeypatch.setattr(_account_jwts, "permissions", with_sites)
    world = worlds()
    async with (
        world.enroller(),
        connected(world.identity("desk", "operator")) as desk,
        connected(world.identity("a")) as a,
        connected(world.identity("b")) as b,
        connected(world.identity("c")) as c,
    ):
        if missing == "the stream's setting":
            config = (await call(desk, f"STREAM.INFO.{SEEN}"))["config"]
            await call(desk, f"STREAM.UPDATE.{SEEN}", {**config, "allow_direct": False})
        stores = [
            ClaimStore(link, "plant", node=name, age_s=3600, writer=name, replicas=1, timeout_s=60)
            for name, link in {"a": a, "b": b, "c": c}.items()
        ]
        requests = []
        for number in range(1, 19):
            sent = a.statistics().sent
            assert await verdict(stores[number % 3], number, number) is FIRST
            requests.append(a.statistics().sent - sent)
        assert await verdict(stores[1], 18, 19) is ClaimVerdict.COPY
        assert (min(requests[2::3]) == 2) == (missing == "nothing")
        assert a.statistics().errors == {}
