"""A node reads only the claim records that have changed, and still misses no claim."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from agentbus.errors import StorageFailed
from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.security import _replay_claim_store
from agentbus.security._replay_claim_reads import RELIST_S, RecordCache, RecordReader
from agentbus.security._replay_claims import FIRST, ClaimVerdict
from agentbus.transports import open_transport
from agentbus.transports._interface import StoredMessage
from tests.security.test_claim_contention import STREAM, distant_nodes, verdict
from tests.security.test_replay_claim_store import desks
from tests.virtual_loop import run_virtually

SEEN, PATTERN, NEAR_S = "agentbus_city_seen", "city.seen.*.c.s", (0.0001, 0.0001)
FORMER = [f"former{number}" for number in range(20)]


async def take_turns(stores, numbers):
    for number in numbers:
        store = stores[number % len(stores)]
        assert await verdict(store, number, number) is FIRST
        store.complete("c", "s", STREAM, number, number)


def test_former_workers_are_not_read_but_their_claims_count():
    async def scenario():
        async with distant_nodes([*FORMER, *"abc"], delays_s=NEAR_S) as (stores, link):
            former, active = stores[:-3], stores[-3:]
            await take_turns(former, range(1, 21))
            await asyncio.sleep(10)
            await take_turns(active, range(21, 33))
            link.calls.clear()
            await take_turns(active, range(33, 36))
            assert link.calls == ["store", *["after"] * 4] * 3
            assert {await verdict(active[0], number, 99) for number in range(1, 21)} == {ClaimVerdict.DONE}
            assert await verdict(former[0], 40, 40) is FIRST
            assert await verdict(active[0], 40, 41) is ClaimVerdict.COPY

    run_virtually(scenario())


@pytest.mark.parametrize("round_trip_s", [0.02, 0.1])
def test_a_distant_node_claims_in_two_round_trips(round_trip_s):
    async def scenario():
        async with distant_nodes([*FORMER, *"abc"], delays_s=(round_trip_s / 2,) * 2) as (stores, _):
            await take_turns(stores[:-3], range(1, 21))
            await take_turns(stores[-3:], range(21, 33))
            began_s = asyncio.get_running_loop().time()
            await take_turns(stores[-3:], [33])
            assert asyncio.get_running_loop().time() - began_s == pytest.approx(2 * round_trip_s)

    run_virtually(scenario())


def test_a_starting_node_reads_the_former_workers_in_parallel():
    async def scenario():
        async with distant_nodes([*FORMER, "new"], delays_s=(0.05, 0.05)) as (stores, _):
            await take_turns(stores[:-1], range(1, 21))
            await asyncio.sleep(10)
            began_s = asyncio.get_running_loop().time()
            assert await verdict(stores[-1], 20, 99) is ClaimVerdict.DONE
            assert asyncio.get_running_loop().time() - began_s < 1

    run_virtually(scenario())


def test_former_workers_are_not_read_if_the_changes_are_too_many_for_one_scan():
    async def scenario():
        async with distant_nodes([*FORMER, *"abcdef"], delays_s=(0.001, 0.001)) as (stores, link):
            await take_turns(stores[:-6], range(1, 21))
            await asyncio.sleep(10)
            await take_turns(stores[-6:], range(21, 39))
            link.calls.clear()
            await take_turns(stores[-6:], [39])
            assert link.calls == ["store", *["after"] * 7]

    run_virtually(scenario())


@pytest.mark.parametrize("names", ["ab", "abcd", "aa"])
def test_a_redelivery_is_refused_after_another_node_has_completed_the_event(names):
    async def scenario():
        async with distant_nodes(names, delays_s=NEAR_S) as (stores, _):
            await take_turns(stores, range(1, 13))
            assert await verdict(stores[0], 20, 20) is FIRST
            assert await verdict(stores[1], 21, 21) is FIRST
            assert await verdict(stores[1], 22, 22) is FIRST
            stores[0].complete("c", "s", STREAM, 20, 20)
            await stores[0].flush()
            assert await verdict(stores[1], 20, 20) is ClaimVerdict.DONE

    run_virtually(scenario())


def test_a_node_continues_after_its_record_was_purged():
    async def scenario():
        async with distant_nodes([*FORMER, *"abc"], delays_s=NEAR_S) as (stores, link):
            await take_turns(stores[:-3], range(1, 21))
            await take_turns(stores[-3:], range(21, 33))
            await link.transport.purge(SEEN, "city.seen.a.>")
            assert await verdict(stores[-3], 33, 33) is FIRST

    run_virtually(scenario())


def test_a_claim_is_found_at_a_revision_that_a_restore_has_reused():
    async def scenario():
        async with distant_nodes([*FORMER, *"abc"], delays_s=NEAR_S) as (stores, link):
            await take_turns(stores[:-3], range(1, 21))
            await take_turns(stores[-3:], range(21, 33))
            assert await verdict(stores[-2], 40, 40) is FIRST
            # Before the restore, this node had read other records up to the same revision.
            stores[-1]._lines["c"].pages["s"].revision = (await link.last(SEEN, PATTERN)).sequence
            assert await verdict(stores[-1], 40, 41) is ClaimVerdict.COPY

    run_virtually(scenario())


def test_a_node_continues_after_an_invalid_record_was_purged():
    async def scenario():
        async with distant_nodes([*FORMER, *"abc"], delays_s=NEAR_S) as (stores, link):
            await take_turns(stores[:-3], range(1, 21))
            await take_turns(stores[-3:], range(21, 33))
            await link.store("city.seen.liar.c.s", b"invalid", message_id="invalid")
            assert isinstance(await verdict(stores[-1], 40, 40), StorageFailed)
            await link.purge(SEEN, "city.seen.liar.>")
            assert await verdict(stores[-1], 41, 41) is FIRST

    run_virtually(scenario())


async def test_the_cache_is_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr(_replay_claim_store, "CACHED_BYTES", 200)
    async with desks("memory://bounded") as (one, _):
        for page in range(9):
            one.deliver(1, page + 1, f"s{page}")
        await one.verdict(1, 10)
        assert len(one.positions._lines["c"].pages) == 2
        assert await one.verdict(1, 11, "s0") is ClaimVerdict.COPY


class CachedRecords:
    def __init__(self, transport):
        self.transport = transport
        self.cache = RecordCache()
        self.reader = RecordReader(transport, SEEN, 5)
        self.revision = 0

    async def write(self, *nodes):
        for node in nodes:
            stored = await self.transport.store(f"city.seen.{node}.c.s", b"", message_id=str(self.revision))
            self.revision = stored.sequence

    async def refreshed(self):
        await self.reader.refresh(self.cache, PATTERN, self.revision)
        return {subject.split(".")[2] for subject in self.cache.messages} - {*FORMER}


@asynccontextmanager
async def cached_records():
    transport = open_transport("memory://records", name="all")
    await transport.connect()
    try:
        await transport.ensure_stream(seen_spec("city", 1))
        records = CachedRecords(transport)
        await records.write(*FORMER)
        await records.refreshed()
        yield records
    finally:
        await transport.close()


@pytest.mark.parametrize("rewrites", [1, 1000])
def test_a_record_that_is_rewritten_during_the_read_is_found(rewrites):
    async def scenario():
        async with cached_records() as records:
            after, left = records.reader.after, list(range(rewrites))

            async def rewrite_and_read(pattern, revision):
                if left:
                    left.pop()
                    await records.write("busy", "rival")
                return await after(pattern, revision)

            records.reader.after = rewrite_and_read
            await records.write("rival", "own")
            assert await records.refreshed() == {"busy", "rival", "own"}

    run_virtually(scenario())


@pytest.mark.parametrize("fault", ["rewrite", "deposed leader"])
def test_parallel_scans_miss_no_record(fault):
    async def scenario():
        async with cached_records() as records:
            after, first = records.reader.after, records.revision

            async def read_first_range_late(pattern, revision):
                if revision == first:
                    await asyncio.sleep(1)
                    if fault == "deposed leader":
                        return None
                    await records.write("rival")
                return await after(pattern, revision)

            records.reader.after = read_first_range_late
            await records.write("rival", *FORMER[:12], "own")
            assert await records.refreshed() == {"rival", "own"}

    run_virtually(scenario())


def test_all_records_are_read_after_a_restore_to_an_earlier_revision():
    async def scenario():
        async with cached_records() as records:
            records.cache.revision += 10
            await records.write("rival", "own")
            assert await records.refreshed() == {"rival", "own"}

    run_virtually(scenario())


def test_a_rewritten_record_is_parsed_again():
    cache = RecordCache()
    for revision in (1, 2):
        cache.add(StoredMessage(subject="rival", body=b"", headers=None, sequence=revision, time_s=0))
        assert cache.others("own")["rival"].revision == revision


def test_a_leader_that_lacks_the_own_write_gives_no_result():
    async def scenario():
        async with cached_records() as records:
            records.revision += 1
            with pytest.raises(StorageFailed, match="does not have the latest claims"):
                await records.refreshed()

    run_virtually(scenario())


@pytest.mark.parametrize("is_recent", [False, True])
def test_a_lost_record_leaves_the_cache(is_recent):
    async def scenario():
        async with cached_records() as records:
            await records.write("lost")
            await records.refreshed()
            await records.transport.purge(SEEN, "city.seen.lost.>")
            if is_recent:
                records.cache.revision -= 1
            else:
                await asyncio.sleep(RELIST_S)
            await records.write("own")
            assert await records.refreshed() == {"own"}

    run_virtually(scenario())
