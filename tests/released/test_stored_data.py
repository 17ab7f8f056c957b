"""What a released version has stored is opened completely, and goes on. ``stored.tar.xz`` is the folder of a
nats-server in which that version has stored one of each kind."""

from __future__ import annotations

import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Node, on, rpc
from agentbus.ledger import Ed25519, InBucket, Key, Kind, Ledger, Record, download, verify
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.sharding import ShardJob, ShardWorker, collect, local
from agentbus.storage import Bucket, CheckpointedAgent, Checkpoints
from agentbus.storage.leases import Holder, Leases
from harness.nats_server import NatsServer
from harness.waiting import until

REALM = "city"
JOB = ShardJob(name="sums", shards=2)
SIGNER = Ed25519("example.org/log", b"log".ljust(32))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    with tarfile.open(Path(__file__).with_name("stored.tar.xz")) as stored:
        stored.extractall(tmp_path, filter="data")
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, realm=REALM, name="host") as host:
            yield host
    finally:
        server.stop(kill=True)


class Clerk(Agent):
    def __init__(self) -> None:
        self.taken: list[str] = []

    @on(StringValue, durable="clerks", max_deliver=1)
    async def take(self, order: StringValue, ctx: Context) -> None:
        self.taken.append(order.value)


async def test_a_consumer_goes_on_after_the_events_that_it_has_finished(node: Node) -> None:
    clerk = Clerk()
    await node.add(clerk)
    await node.publish(StringValue(value="new"), durable=True)
    await until(lambda: "new" in clerk.taken)
    assert not {"order-0", "order-2", "order-3"} & {*clerk.taken}
    assert {"order-5", "order-6", "order-7"} <= {*clerk.taken}
    (letter,) = await node.dead_letters.ls()
    await node.dead_letters.retry(letter.number, durable="clerks")
    await until(lambda: "cursed" in clerk.taken)


async def test_a_bucket_has_its_values_leases_and_checkpoints(node: Node) -> None:
    bucket = await Bucket.open(node.transport, "seats", realm=REALM)
    seat = await bucket.get("row1.seat1")
    assert seat is not None
    assert (seat.value, await bucket.get("gone")) == (b"Ada L.", None)
    assert {"a.1", "a.2", "row1.seat1"} <= {*await bucket.keys()}
    await bucket.update("row1.seat1", b"Grace", seat.revision)

    checkpoints = Checkpoints(bucket)
    found = await checkpoints.load("state")
    assert found is not None
    assert found.state == b"two"

    async with Leases(bucket, Holder(name="next", epoch=1, node="next"), judge=lambda holder: True) as leases:
        lease = await leases.acquire("lease")
        assert lease.token is not None
        assert lease.token > 7, "the token that the former holder had"


class Counter(CheckpointedAgent):
    def __init__(self) -> None:
        self.count = 0

    def snapshot(self) -> Int64Value:
        return Int64Value(value=self.count)

    def restore(self, state: bytes) -> None:
        self.count = Int64Value.FromString(state).value

    @rpc(StringValue, Int64Value)
    async def add(self, request: StringValue, ctx: Context) -> Int64Value:
        self.count += 1
        return Int64Value(value=self.count)


async def test_an_agent_goes_on_from_its_checkpoint(node: Node) -> None:
    await node.add(Counter())
    assert (await node.request(StringValue(), Int64Value, to="counter")).value == 3


class Sums(ShardWorker):
    """Answers each number with the sum of all numbers until then."""

    def begin(self, shard: int) -> Any:
        return [0]

    def step(self, state: Any, batch: bytes) -> bytes:
        state[0] += int(batch)
        return b"%d" % state[0]

    def snapshot(self, state: Any) -> bytes:
        return b"%d" % state[0]

    def restore(self, data: bytes) -> Any:
        return [int(data)]


async def test_a_job_that_was_half_done_is_finished(node: Node) -> None:
    outcome = await collect(node.transport, JOB, realm=REALM)
    assert (len(outcome.results()), outcome.complete) == (10, False)
    await node.add(Sums(JOB, config=local()))
    while not outcome.complete:
        outcome = await collect(node.transport, JOB, realm=REALM)
    assert list(outcome.results()) == [b"%d" % sum(range(number % 2, number + 1, 2)) for number in range(20)]


async def test_an_escrow_ledger_keeps_balances_receipts_and_holds(node: Node) -> None:
    await node.add(EscrowLedger(issuer="bank"), name="ledger")
    async with Node(node.transport.url, realm=REALM, name="anna") as anna:
        client = EscrowClient(anna)
        await client.transfer("rent", "anna", "bert", 10)  # the same as before: it is done once
        assert (await client.balance("anna"), await client.balance("bert")) == (70, 10)
        await client.settle("pay-job-1", "job-1", 15)
        assert (await client.balance("anna"), await client.balance("bert")) == (75, 25)
    books = await audit(node.transport, realm=REALM)
    assert (books.sound, books.issued) == (True, 100)


async def test_an_audit_log_is_whole_and_grows(node: Node, tmp_path: Path) -> None:
    log = Ledger(InBucket("audit"), SIGNER, witnesses={})
    await node.add(log, name="log")
    assert await log.append(Record(at_us=0, kind=Kind.DECIDED, agent="ada", type="house.rule"), b"new") == 3
    await node.remove("log")  # it signs a last checkpoint
    files = InBucket("audit")
    await files.open(node.transport, REALM)
    await download(files, tmp_path / "copy")
    report = verify(tmp_path / "copy", [Key.of(SIGNER)])
    assert report.ok
    assert report.checkpoint is not None
    assert report.checkpoint.size >= 4
