"""With identities, replay protection must not refuse the events that a successor handles again."""

import pytest

from harness.machine_fleet import eventually
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.entities.singletons.test_upgrades import release
from tests.runtime.singletons.journal import Journal, alternate
from tests.runtime.singletons.till import PlainTill, Till, booked, pay


async def numbers_up_to(node, last):
    """Return the committed numbers as soon as they include `last`."""
    return list((await eventually(lambda: booked(node), lambda found: last in found.numbers)).numbers)


@pytest.mark.slow
async def test_successor_of_a_crashed_singleton_books_the_uncommitted_events(world):
    first, second = Till(), Till()
    old, new = (world.node(name, {"till": till}, names=("till",)) for name, till in (("n1", first), ("n2", second)))
    async with world.enroller(), world.node("rider") as rider, old, new:
        await pay(rider, range(100))
        await until(lambda: len(first.numbers) == 100)
        await pay(rider, range(100, 110))
        await old.abort()
        await until(lambda: len(second.numbers) >= 110)
        assert await numbers_up_to(rider, 109) == list(range(110))


@pytest.mark.parametrize("kind", [PlainTill, Till])
async def test_successor_refuses_a_replayed_copy(world, kind):
    async with world.enroller(), world.node("rider") as rider:
        async with world.node("n1", {"till": kind()}, names=("till",)):
            await pay(rider, [0])
            await numbers_up_to(rider, 0)
        event = await rider.transport.after(rider.streams.log, "plant.log.>", 0)
        await rider.transport.store(event.subject, event.body, message_id="copy")
        await pay(rider, [1])
        async with world.node("n2", {"till": kind()}, names=("till",)):
            assert await numbers_up_to(rider, 1) == [0, 1]


@pytest.mark.slow
async def test_restored_singleton_repeats_its_events_but_no_replayed_copy(world, tmp_path):
    async def run(agent, expected):
        async with world.node("n1", {"till": agent}, names=("till",)):
            assert (await booked(rider)).numbers == expected

    async def replay(sequence, message_id):
        event = await rider.transport.after(rider.streams.log, ">", sequence - 1)
        await rider.transport.store(event.subject, event.body, message_id=message_id)

    async def restore_as(role):
        world.credentials(role, role, ()).save(tmp_path / role)
        return await agentbus("checkpoint", "restore", "till", "v1", "--identity", str(tmp_path / role))

    async with world.enroller(), world.node("rider") as rider:
        await alternate(rider, range(4))
        await run(Journal(), [0, 1, 2, 3])
        await replay(1, "a")
        await alternate(rider, range(4, 8))
        await replay(6, "b")
        await run(release(Journal, 2)(), [4, 5, 6, 7])
        assert "operator role" in (await restore_as("agent")).err
        assert (await restore_as("operator")).status == 0
        await replay(7, "c")
        await run(Journal(), list(range(8)))
