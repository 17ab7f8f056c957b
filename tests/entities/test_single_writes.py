"""A request that changes one entry is committed without a batch, and its fence is as strong as that of a batch."""

import asyncio

import pytest

from agentbus import Message, Node, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.entities._store import EntityStore, PartitionLost
from agentbus.errors import DeadlineExceeded
from agentbus.storage import Put
from agentbus.storage._bucket_stream import BucketStream, FencedPut
from agentbus.testing import Cluster
from tests.entities.journal import simulated


class Add(Message, package="tally"):
    key: str
    amount: int = 0
    later: int = 0


class Total(Message, package="tally"):
    value: int = 0


class Tally(Entity):
    state = Total

    @rpc(Add, Total, key="key")
    async def add(self, add, ctx):
        ctx.state.value += add.amount
        for number in range(add.later):  # The index of reminders does not change when the first of them has run.
            ctx.remind(str(number), Total(value=1), after_s=5)
        return ctx.state

    @on(Add, key="key")
    async def added(self, add, ctx):
        ctx.state.value += add.amount

    @reminder(Total)
    async def due(self, total, ctx):
        ctx.state.value += total.value
        await asyncio.sleep(1)


class Writes:
    """Records the writes of entities. `before_entry` is awaited before each entry that is written alone."""

    def __init__(self):
        self.made = []
        self.store = None
        self.before_entry = None


@pytest.fixture(autouse=True)
def writes(monkeypatch):
    recorded = Writes()
    write = EntityStore.write

    async def recording(store, changes):
        if isinstance(changes[0], FencedPut) and recorded.before_entry:
            await recorded.before_entry(store, changes[0])
        recorded.store = store
        recorded.made.append(changes)
        return await write(store, changes)

    monkeypatch.setattr(BucketStream, "batches_are_slow", True)
    monkeypatch.setattr(EntityStore, "write", recording)
    return recorded


async def add(node, amount=0, later=0, **options):
    return (
        await node.request(Add(key="k", amount=amount, later=later), Total, to="tally", timeout_s=60, **options)
    ).value


@simulated
async def test_request_is_committed_by_two_single_writes(sim, writes):
    node = await sim.node("a", agents=[Tally()])
    await add(node)
    writes.made.clear()
    assert await add(node, 3) == 3
    assert [[change.key.split(".")[0] for change in each] for each in writes.made] == [["partition"], ["key"]]
    sim.crash("a")
    assert await add(await sim.node("b", agents=[Tally()])) == 3


@pytest.mark.slow
@pytest.mark.parametrize("servers", [1, 3])
async def test_entry_is_refused_after_a_takeover_and_after_a_later_commit(servers, writes):
    async def take_over(store, entry):
        (record,) = await store.read([entry.fence])
        await store.write([Put(entry.fence, record.body, record.sequence)])

    async with Cluster(servers) as cluster, Node(cluster.url, agents=[Tally()]) as node:
        await add(node, 1)
        await add(node, 1)
        delayed, _ = (each for each in writes.made if isinstance(each[0], FencedPut))
        with pytest.raises(PartitionLost):
            await writes.store.write(delayed)  # Its id is new, as if the server had forgotten it.
        writes.before_entry = take_over
        with pytest.raises(DeadlineExceeded, match="lost the key"):
            await add(node, 10)
        assert await add(node) == 2


@pytest.mark.parametrize("work", ["event", "reminders", "receipt"])
@simulated
async def test_record_that_settles_work_is_never_stored_without_its_entry(sim, writes, work):
    node = await sim.node("a", agents=[Tally()])
    await add(node)
    if work == "event":
        await node.publish(Add(key="k", amount=2), durable=True)
    elif work == "reminders":
        await add(node, later=2)
    else:
        await add(node, 2, id="once")
    await sim.sleep(10)
    assert await add(node) == 2
    assert not any(isinstance(each[0], FencedPut) for each in writes.made)
