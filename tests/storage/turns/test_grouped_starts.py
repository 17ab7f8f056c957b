"""While writes are grouped, one atomic write creates a turn's journal and its receipt."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, Node, rpc
from agentbus._turns._journal_store import JournalStore
from agentbus.errors import Refused
from agentbus.storage._bucket_stream import BucketStream
from agentbus.storage._store_access import stream_of
from agentbus.testing import Simulation
from agentbus.transports.nats._write_grouper import WriteGrouper
from harness.nats_server import NatsServer
from tests.entities.journal import simulated
from tests.transports.test_nats_write_groups import fix_costs

from .world import Ask, Part

IS_GROUPING = BucketStream.is_grouping


class Till(Agent):
    def __init__(self, runs):
        super().__init__()
        self.runs = runs

    @rpc(Ask, Part, durable=True)
    async def sell(self, ask, ctx):
        await ctx.step("charge", lambda: self.runs.append(ctx.idempotency_key))
        return Part(text=ask.text)


@pytest.fixture(autouse=True)
def writes(monkeypatch):
    """The kinds of the keys in each write to a bucket."""

    def recording(stream, changes, *arguments):
        recorded.append([change.key.split(".")[1] for change in changes if change.key.startswith("till.")])
        return write(stream, changes, *arguments)

    recorded, write = [], BucketStream.write
    monkeypatch.setattr(BucketStream, "is_grouping", True)
    monkeypatch.setattr(BucketStream, "write", recording)
    return recorded


async def request(node, text="boat"):
    return (await node.request(Till.sell, Ask(text=text), to="till", id="7", timeout_s=300)).text


async def submit(node, text="boat"):
    return (await (await node.submit(Till.sell, Ask(text=text), to="till", id="7")).result()).text


@pytest.mark.parametrize("start", [request, submit])
@simulated
async def test_journal_and_receipt_share_a_write(sim, writes, start):
    assert await start(await sim.node("host", agents=[Till([])])) == "boat"
    assert [each for each in writes if each] == [["turns", "receipts"], ["turns"], ["turns"], ["turns"]]


@pytest.mark.parametrize("starts", [(request, request), (request, submit), (submit, request)])
@simulated
async def test_concurrent_and_later_repetitions_join_one_turn(sim, starts):
    runs = []
    nodes = [await sim.node(name, agents=[Till(runs)]) for name in "ab"]
    assert await asyncio.gather(*(start(node) for start in starts for node in nodes)) == ["boat"] * 4
    for start in starts:
        assert await start(nodes[0]) == "boat"
        with pytest.raises(Refused, match="another request"):
            await start(nodes[0], "oar")
    assert len(runs) == 1


@pytest.mark.parametrize("seed", range(6))
def test_late_writes_leave_one_turn(seed):
    async def attempt(node):
        with suppress(AgentBusError):
            await request(node)

    async def scenario(sim):
        nodes = [await sim.node(name, agents=[Till(runs)]) for name in "ab"]
        bucket = await nodes[0].bus.shared(JournalStore).bucket()
        sim.storage_faults(late_write=0.4, undecided=0.3, stale_read=0.4, delay_s=(1.0, 8.0))
        await asyncio.gather(*map(attempt, nodes))
        sim.storage_faults()
        assert await request(nodes[0]) == "boat"
        assert len(await bucket.keys("till.turns.*.1")) == 1

    runs = []
    Simulation(seed).run(scenario)
    assert len(runs) == 1


@pytest.fixture
def server_url(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server.url
    server.stop(kill=True)


async def test_real_server_stores_concurrent_starts_and_their_repetitions_in_groups(server_url, monkeypatch, writes):
    monkeypatch.setattr(BucketStream, "is_grouping", IS_GROUPING)
    monkeypatch.setattr(WriteGrouper, "is_grouping", True)
    runs = []
    async with Node(server_url, agents=[Till(runs)]) as node:
        fix_costs(node.transport, stream_of(await node.bus.shared(JournalStore).bucket()).subject("a"))
        ids = [*"abcdefgh", *"abcd"]
        requests = (node.request(Till.sell, Ask(text=each), to="till", id=each, timeout_s=60) for each in ids)
        assert [reply.text for reply in await asyncio.gather(*requests)] == ids
    assert len(runs) == len(set(runs)) == 8
    assert writes.count(["turns", "receipts"]) >= len(ids)
