"""A series of retries or drops reads each dead letter a few times, and still finds the copies of a letter."""

import pytest

from agentbus import Agent, Message, on
from agentbus.messaging._durable import _dead_letters, _letter_copies
from agentbus.messaging._durable._letter_copies import SharedLetterIndex
from tests.entities.journal import simulated

COUNT = 20


class Parcel(Message, package="letterseries"):
    number: int


class Courier(Agent):
    is_broken = True

    @on(Parcel, durable="courier", max_deliver=1)
    async def deliver(self, parcel, ctx):
        if self.is_broken:
            raise ValueError("bug")


async def failed(sim, count):
    """Return a node whose handler has been fixed, and the numbers of its dead letters."""
    courier = Courier()
    node = await sim.node("a", agents=[courier])
    for number in range(count):
        await node.publish(Parcel(number=number), durable=True)
    await sim.sleep(5)
    courier.is_broken = False
    return node, await numbers_of(node)


async def numbers_of(node):
    return [letter.number for letter in await node.dead_letters.ls()]


async def store_again(node, number):
    message = await node.transport.after(node.streams.dead, "default.dead.>", number - 1)
    await node.transport.store(message.subject, message.body, message_id=f"copy {number}", headers=message.headers)


def index_of(node):
    return node._port().bus.shared(SharedLetterIndex)._index


@pytest.fixture
def letters_read(monkeypatch):
    messages, convert = [], _dead_letters._letter

    def record(message, realm):
        messages.append(message)
        return convert(message, realm)

    monkeypatch.setattr(_dead_letters, "_letter", record)
    return messages


@pytest.mark.parametrize("action", ["retry", "drop"])
@simulated
async def test_reads_for_a_letter_do_not_grow_with_the_other_letters(sim, letters_read, action):
    node, numbers = await failed(sim, COUNT)
    letters_read.clear()
    for number in numbers:
        await getattr(node.dead_letters, action)(number)
    assert len(letters_read) == 3 * COUNT
    assert await numbers_of(node) == []


@simulated
async def test_copy_that_is_stored_during_a_series_is_removed_with_its_letter(sim):
    node, (first, second) = await failed(sim, 2)
    await node.dead_letters.drop(first)
    await store_again(node, second)
    await node.dead_letters.drop(second)
    assert await numbers_of(node) == []


@simulated
async def test_copies_are_found_after_the_stream_has_reused_its_numbers(sim):
    node, [number] = await failed(sim, 1)
    await store_again(node, number)
    index_of(node).last = 100  # as if the node had read the stream before a restore
    await node.dead_letters.drop(number)
    assert await numbers_of(node) == []


@simulated
async def test_index_forgets_the_letters_that_another_node_has_dropped(sim, monkeypatch):
    monkeypatch.setattr(_letter_copies, "INDEX_S", 5)
    node, (first, second, third) = await failed(sim, 3)
    await node.dead_letters.drop(first)
    await (await sim.node("b")).dead_letters.drop(second)
    await sim.sleep(6)
    await node.dead_letters.drop(third)
    assert index_of(node)._numbers == {}
