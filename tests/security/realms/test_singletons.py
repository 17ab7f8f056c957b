"""With identities, replay protection must not refuse the events that a successor handles again."""

import pytest

from agentbus.security._replay_claim_pages import Page
from tests.singletons.till import PlainTill, Till, booked, pay
from tests.waiting import until


@pytest.mark.slow
async def test_successor_of_a_crashed_singleton_books_the_unsaved_events(world):
    first, second = Till(), Till()
    old, new = (world.node(name, {"till": till}, names=("till",)) for name, till in (("n1", first), ("n2", second)))
    async with world.enroller(), world.node("rider") as rider, old, new:
        await pay(rider, range(100))
        await until(lambda: len(first.numbers) == 100)
        await pay(rider, range(100, 110))  # These claims also store any completions of the earlier events.
        await old.abort()
        await until(lambda: len(second.numbers) >= 110)
        assert list((await booked(rider)).numbers) == list(range(110))


@pytest.mark.parametrize("kind", [PlainTill, Till])
async def test_graceful_stop_leaves_no_claim_open(world, kind):
    till = kind()
    async with world.enroller(), world.node("rider") as rider:
        async with world.node("n1", {"till": till}, names=("till",)):
            await pay(rider, range(20))
            await until(lambda: len(till.numbers) == 20)
        stored = await rider.transport.last(rider.streams.seen, "plant.seen.n1.*.*")
        (stream,) = Page.from_bytes(stored.body)._streams.values()
        assert (stream.claims.highest, stream.claims.open) == (20, {})
