"""While an entity's bucket is full, events wait, and reads and deletions work."""

import pytest

from agentbus import Message, on, rpc
from agentbus.entities import Entity
from agentbus.entities._codec import DeleteEntityKey, EntityKeyDeleted
from agentbus.errors import StorageFull
from tests.entities.journal import simulated

KEYS = [f"k{number}" for number in range(80)]


class Item(Message, package="shelf"):
    key: str
    text: str


class Look(Message, package="shelf"):
    key: str
    remove: bool
    append: str


class Shelf(Entity):
    state = Item
    max_bytes = 256 << 10

    def __init__(self, runs):
        self.runs = runs

    @on(Item, key="key", max_deliver=1)
    async def add(self, item, ctx):
        self.runs.append(item.key)
        ctx.state.text += item.text

    @rpc(Look, Item, key="key")
    async def look(self, look, ctx):
        ctx.state.text += look.append
        found = Item(text=ctx.state.text)
        if look.remove:
            ctx.delete()
        return found


async def look(node, key, **fields):
    return len((await node.request(Look(key=key, **fields), Item, to="shelf", timeout_s=60)).text)


async def overfill(node):
    """Publish more than the bucket holds, and return the keys whose events were applied, and those that wait."""
    stored, waiting = [], []
    for key in KEYS:
        await node.publish(Item(key=key, text="x" * 4000), durable=True)
    for key in KEYS:
        try:
            assert await look(node, key) == 4000
            stored.append(key)
        except StorageFull:
            waiting.append(key)
    assert len(stored) > len(waiting) > 0
    return stored, waiting


@pytest.mark.slow
@pytest.mark.parametrize("change", ["none", "restart", "crash"])
@simulated
async def test_deletions_make_room_for_the_waiting_events(sim, change):
    runs, client = [], await sim.node("client")
    await sim.node("a", agents=[Shelf(runs)])
    stored, waiting = await overfill(client)
    await sim.sleep(1)
    if change == "restart":
        await sim.stop("a")
    if change == "crash":
        sim.crash("a")
    if change != "none":
        await sim.node("b", agents=[Shelf(runs)])
    await sim.sleep(15)
    with pytest.raises(StorageFull, match="--max-bytes entity-shelf="):
        await look(client, stored[0], append="y" * 20_000)
    for key in stored:
        assert await look(client, key, remove=True) == 4000
    await sim.sleep(3)
    assert [await look(client, key) for key in waiting] == [4000] * len(waiting)
    assert sorted(runs) == sorted(KEYS if change == "none" else KEYS + waiting)
    assert not await client.dead_letters.ls()


async def block_first_key(sim, sizes):
    """Fill the bucket, and publish events for a stored key, which must wait."""
    runs = []
    node = await sim.node("a", agents=[Shelf(runs)])
    for key in KEYS:
        await node.publish(Item(key=key, text="x" * 4000), durable=True)
        await sim.sleep(0.2)
    for size in sizes:
        await node.publish(Item(key="k0", text="x" * size), durable=True)
    await sim.sleep(3)
    assert runs.count("k0") == 2
    return node


@pytest.mark.slow
@pytest.mark.parametrize("remove", [False, True])
@simulated
async def test_a_request_sees_the_waiting_events_of_its_key(sim, remove):
    node = await block_first_key(sim, [4500, 100, 100])
    assert await look(node, "k0", remove=remove) == 8700
    assert await look(node, "k0") == (0 if remove else 8700)


@pytest.mark.slow
@simulated
async def test_an_operator_deletes_a_key_whose_waiting_event_exceeds_the_reserve(sim):
    node = await block_first_key(sim, [40_000, 100])
    with pytest.raises(StorageFull):
        await look(node, "k0")
    for key in KEYS[:45]:
        assert (await node.request(DeleteEntityKey(key=key), EntityKeyDeleted, to="shelf")).existed
    assert await look(node, "k0") == 40_100
    assert not await node.dead_letters.ls()
