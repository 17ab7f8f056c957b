"""`agentbus checkpoint` undoes a faulty upgrade."""

import pytest

from agentbus import Context, Node, on
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.entities.singletons.test_upgrades import release
from tests.runtime.singletons.journal import Journal, alternate
from tests.runtime.singletons.till import Booked, Fare, PlainTill, Till, booked, pay

from .commands import agentbus

pytestmark = pytest.mark.slow


@pytest.fixture
async def node(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, name="web") as running:
            yield running
    finally:
        server.stop()


async def checkpoint(node, *words):
    return await agentbus("checkpoint", *words, "--url", node.transport.url, "--json")


async def upgrade(node, base):
    for version, numbers in ((1, [0, 1]), (2, [2, 3])):
        await node.add(till := release(base, version)(), name="till")
        await pay(node, numbers)
        await until(lambda till=till, numbers=numbers: till.numbers == numbers)
        await node.remove("till")


@pytest.mark.extended
async def test_restore_repeats_the_later_events_and_can_be_undone(node):
    await upgrade(node, Journal)
    current, first = (await checkpoint(node, "ls", "till")).objects
    assert (current["checkpoint"], current["version"], first["version"]) == ("current", 2, 1)
    (done,) = (await checkpoint(node, "restore", "till", "v1")).objects
    await alternate(node, [4, 5])
    await node.add(Journal(), name="till")
    assert (await booked(node)).numbers == list(range(6))
    assert "still hosted on web" in (await checkpoint(node, "restore", "till", "v2", "--force")).err
    await node.remove("till")

    assert (await checkpoint(node, "restore", "till", done["kept"])).status == 0
    await node.add(release(Journal, 2)(), name="till")
    assert (await booked(node)).numbers == [2, 3, 4, 5]
    assert "several kept checkpoints" in (await checkpoint(node, "rm", "till", "v1")).err
    assert (await checkpoint(node, "rm", "till", first["checkpoint"])).status == 0
    assert first not in (await checkpoint(node, "ls", "till")).objects


@pytest.mark.sampled(1)
@pytest.mark.parametrize("base", [Journal, PlainTill])
async def test_restore_needs_force_if_the_events_cannot_be_repeated(node, base):
    await upgrade(node, base)
    await node.transport.purge(node.streams.log, "default.>")
    refused = await checkpoint(node, "restore", "till", "v1")
    assert (refused.status, "has dropped" in refused.err, "--force" in refused.err) == (1, True, True)
    assert (await checkpoint(node, "ls", "till")).objects[0]["version"] == 2
    assert (await checkpoint(node, "restore", "till", "v1", "--force")).status == 0
    await node.add(base(), name="till")
    assert (await booked(node)).numbers == [0, 1]


async def test_retried_dead_letters_from_before_and_after_the_upgrade_count_once(node):
    broken = {0, 1}

    class Picky(Journal):
        @on(Fare, durable="till", max_deliver=1)
        async def book(self, fare: Fare, ctx: Context) -> None:
            assert fare.number not in broken
            self.numbers.append(fare.number)

    for number in range(2):
        await node.add(till := release(Picky, number + 1)(), name="till")
        await pay(node, [number])
        await until(lambda: node.agent_statistics("till").behaviors["book"].dead_lettered)
        if number:
            broken.clear()
            for letter in await node.dead_letters.ls():
                await node.dead_letters.retry(letter.number)
            await until(lambda till=till: len(till.numbers) == 2)
        await node.remove("till")
    assert (await checkpoint(node, "restore", "till", "v1")).status == 0
    await node.add(till := Picky(), name="till")
    await until(lambda: len(till.numbers) >= 2)
    assert sorted((await booked(node)).numbers) == [0, 1]


async def test_events_that_were_dropped_before_a_rare_or_an_added_type_need_no_force(node):
    for version, base in ((1, Till), (2, Journal)):
        await node.add(till := release(base, version)(), name="till")
        await alternate(node, [2, 3] if version == 2 else [0])
        await until(lambda till=till, version=version: len(till.numbers) == version)
        await node.remove("till")
        await node.publish(Booked(), durable=True)
    await node.transport.purge(node.streams.log, "default.log.>", before=3)
    assert (await checkpoint(node, "restore", "till", "v1")).objects[0]["repeatable"]
    await node.add(Journal(), name="till")
    assert (await booked(node)).numbers == [0, 2, 3]


async def test_restore_without_room_changes_nothing(node):
    members = {"snapshot": lambda _: bytes(100_000), "restore": lambda *_: None, "checkpoint_bucket_bytes": 380_000}
    for version in (1, 2):
        await node.add(release(PlainTill, version, **members)(), name="till")
        await node.remove("till")
    before = (await checkpoint(node, "ls", "till")).objects
    assert "no room" in (await checkpoint(node, "restore", "till", "v1", "--force")).err
    assert (await checkpoint(node, "ls", "till")).objects == before


async def test_wrong_names_are_reported_and_create_nothing(node):
    await upgrade(node, Journal)
    assert "has no checkpoints" in (await checkpoint(node, "ls", "tlil")).err
    assert "has no checkpoints" in (await checkpoint(node, "ls", "till", "--bucket", "other")).err
    assert "Choose one of: v1-" in (await checkpoint(node, "restore", "till", "v7")).err
    assert await node.transport.stream_layout("KV_default_other") is None
