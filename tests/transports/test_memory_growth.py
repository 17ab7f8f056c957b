"""What a bucket in memory does for a change does not grow with its keys, and a listing grows as they do.

Calls are counted in virtual time, so that a pause of the machine adds no timeouts and no retries.
"""

from __future__ import annotations

import asyncio

import pytest

from agentbus.storage import Bucket
from agentbus.transports._interface import StoredMessage
from agentbus.transports.memory._ordered_consumer import WINDOW
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from tests.counted_calls import counted_calls
from tests.virtual_loop import run_virtually

pytestmark = pytest.mark.slow

FEW, MANY = 300, 3_000


async def _filled(keys: int, transport: MemoryTransport | None = None) -> Bucket:
    transport = transport or MemoryTransport(MemoryBroker(), name="a")
    await transport.connect()
    bucket = await Bucket.open(transport, "facts", realm="agentbus")
    for first in range(0, keys, 100):
        await asyncio.gather(*(bucket.put(f"key.{number}", b"1") for number in range(first, first + 100)))
    return bucket


async def _put_beside_a_watch(keys: int) -> int:
    bucket = await _filled(keys)
    async with bucket.watch("key.0") as changes:
        assert (await anext(changes)).value == b"1"
        with counted_calls() as calls:
            for number in range(10):
                await bucket.put(f"other.{number}", b"2")
        await bucket.put("key.0", b"3")
        assert (await anext(changes)).value == b"3"
    return calls.number


async def _listing(keys: int) -> int:
    bucket = await _filled(keys)
    with counted_calls() as calls:
        assert len(await bucket.keys()) == keys
    return calls.number


def test_a_put_beside_a_watch_takes_as_much_in_a_large_bucket() -> None:
    async def scenario() -> None:
        assert await _put_beside_a_watch(MANY) <= 1.1 * await _put_beside_a_watch(FEW)

    run_virtually(scenario())


async def _read_by_watch(bucket):
    async with bucket.watch("journal.*") as changes:
        return [(await anext(changes)).key]


async def _read_entries(bucket):
    return [entry.key for entry in await bucket.entries("journal.*")]


async def _read_keys(bucket):
    return list(await bucket.keys("journal.*"))


@pytest.mark.parametrize("read", [_read_by_watch, _read_entries, _read_keys])
def test_reading_the_keys_below_a_prefix_does_not_scan_other_keys(read) -> None:
    async def cost(keys):
        bucket = await _filled(keys)
        await bucket.put("journal.0", b"1")
        await bucket.put("journal.0.nested", b"1")
        with counted_calls() as calls:
            assert await read(bucket) == ["journal.0"]
        return calls.number

    async def scenario() -> None:
        assert await cost(MANY) <= 1.1 * await cost(FEW)

    run_virtually(scenario())


def test_a_listing_grows_as_the_keys_do() -> None:
    async def scenario() -> None:
        assert await _listing(MANY) <= 1.1 * MANY / FEW * await _listing(FEW)

    run_virtually(scenario())


async def test_a_follower_is_told_of_a_large_stream_in_several_turns() -> None:
    transport = MemoryTransport(MemoryBroker(), name="a")
    bucket = await _filled(1_000, transport)
    told = [0]

    def hear(message: StoredMessage) -> None:
        told[-1] += 1

    following = await transport.follow(bucket.stream, (">",), hear)
    async with asyncio.timeout(60.0):
        while sum(told) < 1_000:
            told.append(0)
            await asyncio.sleep(0)
    following.stop()
    assert max(told) <= 2 * WINDOW  # `follow` takes two turns
