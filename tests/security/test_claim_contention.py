"""Nodes that are far from the broker claim the events of one page at the same time, in virtual time."""

import asyncio
import random
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest

from agentbus.errors import StorageFailed
from agentbus.security._replay_claim_records import TENTATIVE
from agentbus.security._replay_claim_store import ClaimStore, PendingDelivery
from agentbus.security._replay_claims import ClaimVerdict
from agentbus.transports import open_transport
from tests.security.test_replay_claim_store import Place, stream_of
from tests.virtual_loop import run_virtually

STREAM, HANDLED = stream_of("s"), (ClaimVerdict.FIRST, ClaimVerdict.AGAIN)


class DistantLink:
    """Delays each call and each answer, and loses a share of the answers."""

    def __init__(self, transport, rng, delays_s, loss):
        self.transport, self.rng, self.delays_s, self.loss = transport, rng, delays_s, loss
        self.calls = []

    def __getattr__(self, name):
        async def delayed(*arguments, **options):
            self.calls.append(name)
            await asyncio.sleep(self.rng.uniform(*self.delays_s))
            try:
                return await getattr(self.transport, name)(*arguments, **options)
            finally:
                await asyncio.sleep(self.rng.uniform(*self.delays_s))
                if self.rng.random() < self.loss:
                    raise StorageFailed("the answer was lost")

        return delayed


@asynccontextmanager
async def distant_nodes(names, seed=0, delays_s=(0.145, 0.155), loss=0.0):
    transport = open_transport("memory://contention", name="all")
    await transport.connect()
    link = DistantLink(transport, random.Random(seed), delays_s, loss)
    stores = [
        ClaimStore(link, "city", node=name, writer=f"{name}{index}", replicas=1, shares_name=names.count(name) > 1)
        for index, name in enumerate(names)
    ]
    try:
        yield stores, link
    finally:
        for store in stores:
            store.close()
        await transport.close()


async def verdict(store, number, place):
    found = asyncio.get_running_loop().create_future()
    store.judge("c", PendingDelivery("s", STREAM, number, Place(place), number, found.set_result))
    return await found


async def steady_load(stores, events):
    """Deliver ten events a second, and return how long each event has waited."""

    async def deliver(number):
        await asyncio.sleep(number / 10)
        began_s, store = asyncio.get_running_loop().time(), stores[number % len(stores)]
        assert await verdict(store, number, number) is ClaimVerdict.FIRST
        store.complete("c", "s", STREAM, number, number)
        return asyncio.get_running_loop().time() - began_s

    return await asyncio.gather(*map(deliver, range(1, events + 1)))


@pytest.mark.parametrize(("names", "longest_s"), [("a", 0.7), ("abc", 1.3), ("abcdefgh", 1.3), ("aaa", 7), ("aabb", 7)])
def test_no_node_starves(names, longest_s):
    async def scenario():
        async with distant_nodes(names) as (stores, link):
            waits_s = await steady_load(stores, 300)
            assert max(waits_s[100:]) < longest_s
            assert max(waits_s) < longest_s + 3.5
            assert link.calls.count("store") < 300

    run_virtually(scenario())


def test_a_node_that_is_left_alone_stops_reading():
    async def scenario():
        async with distant_nodes("abc") as (stores, link):
            await steady_load(stores, 60)
            for number in range(61, 70):
                link.calls.clear()
                assert await verdict(stores[0], number, number) is ClaimVerdict.FIRST
            assert link.calls == ["store"]

    run_virtually(scenario())


def test_a_tentative_claim_of_a_crashed_node_admits_its_redelivery_but_no_copy():
    async def scenario():
        async with distant_nodes("ab") as ((crashed, other), link):
            for number, store in enumerate([other, crashed, other], 1):
                assert await verdict(store, number, number) is ClaimVerdict.FIRST
            assert await verdict(crashed, 61, 61) is ClaimVerdict.FIRST
            crashed.close()
            assert TENTATIVE in (await link.transport.last("agentbus_city_seen", "city.seen.a.c.s")).headers
            assert await verdict(other, 9000, 9000) is ClaimVerdict.FIRST
            assert await verdict(other, 61, 9001) is ClaimVerdict.COPY
            assert await verdict(other, 61, 61) is ClaimVerdict.AGAIN

    run_virtually(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(("names", "loss"), [("abc", 0), ("abcde", 0.02), ("aabbc", 0), ("aabb", 0.02)])
@pytest.mark.parametrize("seed", range(3))
def test_racing_copies_are_handled_from_exactly_one_place(names, loss, seed):
    handled, completed, rng = defaultdict(set), set(), random.Random(seed)

    async def deliver(stores, number, place):
        await asyncio.sleep(number / 4 + rng.random() / 2)
        for _ in range(100):
            found = await verdict(store := rng.choice(stores), number, place)
            if found in (ClaimVerdict.COPY, ClaimVerdict.DONE):
                return
            if found in HANDLED:
                handled[number].add(place)
                if rng.random() < 0.6:  # Otherwise the handler has failed.
                    store.complete("c", "s", STREAM, number, place)
                    completed.add(number)
                    return
            await asyncio.sleep(rng.random())
        raise AssertionError(f"event {number} stays contested")

    async def scenario():
        async with distant_nodes(names, seed, (0.01, 0.3), loss) as (stores, _):
            await asyncio.gather(*(deliver(stores, place // 3, place) for place in range(3, 153)))

    run_virtually(scenario())
    assert [number for number, places in handled.items() if len(places) > 1] == [], "twice"
    assert completed == set(range(1, 51)), "lost"
