"""Running nodes notice that a real broker was restored from a backup, and go on."""

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest
from google.protobuf.wrappers_pb2 import Int64Value
from structlog.testing import capture_logs

from agentbus import Node
from agentbus._support._storage_defaults import IMPOSSIBLE_SEQUENCE
from agentbus.errors import Conflict, StorageFailed
from agentbus.storage import Bucket, CheckpointedAgent, Checkpoints
from agentbus.storage.leases import Holder, LeaseConfig, Leases
from agentbus.transport import StreamSpec
from agentbus.transports.nats import NatsTransport
from harness.nats_server import NatsServer, free_port
from harness.waiting import until


class Broker:
    def __init__(self, server):
        self.server = server
        self.links = []

    async def link(self):
        self.links.append(NatsTransport(self.server.url))
        await self.links[-1].connect()
        return self.links[-1]

    async def bucket(self, **options):
        return await Bucket.open(await self.link(), "seats", realm="agentbus", **options)

    async def back_up(self):
        await asyncio.to_thread(self.server.stop)
        shutil.copytree(self.server.folder / "js", self.server.folder / "backup")
        await asyncio.to_thread(self.server.start)

    async def restore(self):
        async with self.restoring():
            pass

    @asynccontextmanager
    async def restoring(self):
        """Restore the backup, and yield a connection that can write before any other connection has returned."""
        await asyncio.to_thread(self.server.kill)
        shutil.rmtree(self.server.folder / "js")
        shutil.copytree(self.server.folder / "backup", self.server.folder / "js")
        port, self.server.port = self.server.port, free_port()
        await asyncio.to_thread(self.server.start)
        link = await self.link()
        yield link
        await link.close()
        await asyncio.to_thread(self.server.stop)
        self.server.port = port
        await asyncio.to_thread(self.server.start)


@pytest.fixture
async def broker(tmp_path):
    broker = Broker(NatsServer(tmp_path).start())
    yield broker
    for link in broker.links:
        await link.close()
    broker.server.kill()


def restores_in(logs):
    return [line for line in logs if line["log_level"] == "error" and "restored from a backup" in line["event"]]


@pytest.mark.slow
@pytest.mark.parametrize("overtaken", [0, 1, 5])
async def test_a_watch_delivers_the_current_values_again(broker, overtaken):
    with capture_logs() as logs:
        bucket = await broker.bucket()
        await bucket.put("a", b"Ada")
        await broker.back_up()
        async with bucket.watch("a") as changes, bucket.watch(after=0) as everything:
            for watch in (changes, everything):
                assert (await anext(watch)).value == b"Ada"
            await bucket.put("a", b"Grace")
            for watch in (changes, everything):
                assert (await anext(watch)).value == b"Grace"
            assert not restores_in(logs), "a restart is not a restore"
            async with broker.restoring() as link:
                for _ in range(overtaken):
                    await (await Bucket.open(link, "seats", realm="agentbus")).put("b", b"")
            for watch in (changes, everything):
                assert (await anext(watch)).value == b"Ada"
            await bucket.put("a", b"Alan")
            assert (await anext(changes)).value == b"Alan"
    assert len(restores_in(logs)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("watcher", ["same connection", "new connection", "reopened watch"])
async def test_a_watch_that_resumes_after_a_lost_revision_is_refused(broker, watcher):
    bucket = await broker.bucket()
    kept = await bucket.put("a", b"Ada")
    await broker.back_up()
    lost = await bucket.put("a", b"Grace")
    async with bucket.watch("a") as earlier:
        await anext(earlier)
    await broker.restore()
    if watcher == "new connection":
        bucket = await broker.bucket()
    resumed = earlier if watcher == "reopened watch" else bucket.watch("a", after=lost)
    with pytest.raises(Conflict, match="restored from a backup"):
        await resumed.__aenter__()
    async with asyncio.timeout(20), bucket.watch("a", after=kept) as unaffected:
        await bucket.put("a", b"Alan")
        assert (await anext(unaffected)).value == b"Alan"


@pytest.mark.slow
async def test_a_follower_of_a_log_receives_what_is_stored_after_the_restore(broker):
    link, received = await broker.link(), []
    await link.ensure_stream(StreamSpec(name="log", subjects=("log",)))
    await link.follow("log", ["log"], lambda message: received.append(message.body), after=0)
    await link.store("log", b"kept", message_id="1")
    await broker.back_up()
    await link.store("log", b"lost", message_id="2")
    await until(lambda: len(received) == 2)
    async with broker.restoring() as other:
        await other.store("log", b"new", message_id="3")
        await other.store("log", b"newer", message_id="4")
    await until(lambda: b"newer" in received)
    assert received == [b"kept", b"lost", b"new", b"newer"]


@pytest.mark.slow
@pytest.mark.parametrize("write", [Bucket.create, Bucket.put])
async def test_an_update_does_not_match_another_write_with_the_same_revision(broker, write):
    bucket = await broker.bucket()
    await broker.back_up()
    revision = await write(bucket, "a", b"Ada")
    async with broker.restoring() as link:
        assert await (await Bucket.open(link, "seats", realm="agentbus")).create("a", b"Grace") == revision
    with pytest.raises(Conflict, match="restore"):
        await bucket.update("a", b"Ada again", revision)
    entry = await bucket.get("a")
    assert entry.value == b"Grace"
    await bucket.update("a", b"Alan", entry.revision)


@pytest.mark.slow
async def test_modify_is_not_applied_twice_if_a_restart_forgets_its_id(broker):
    link, other = await broker.link(), await broker.bucket()
    bucket = await Bucket.open(link, "seats", realm="agentbus")

    def lose_the_acknowledgement(old):
        (replies,) = (each for each in link._interests.table.values() if each.subject.endswith(".r.*"))
        receive, connections = replies.receiver, link.statistics().reconnects
        replies.receiver = lambda *reply: link.statistics().reconnects > connections and receive(*reply)
        return (old or b"") + b"a"

    async with other.watch() as changes:
        modifying = asyncio.create_task(bucket.modify("a", lose_the_acknowledgement))
        first = await anext(changes)
    await other.update("a", b"ab", first.revision)
    await asyncio.to_thread(broker.server.restart, kill=False)
    with pytest.raises(StorageFailed, match="may or may not have been stored"):
        await modifying
    assert (await other.get("a")).value == b"ab"


async def test_a_permission_probe_is_a_certain_conflict_across_a_reconnect(broker):
    link = await broker.link()
    bucket = await Bucket.open(link, "seats", realm="agentbus")
    (replies,) = (each for each in link._interests.table.values() if each.subject.endswith(".r.*"))
    receive, connections, lost = replies.receiver, link.statistics().reconnects, asyncio.Event()
    replies.receiver = lambda *reply: receive(*reply) if link.statistics().reconnects > connections else lost.set()
    probe = asyncio.create_task(bucket.update("a", b"", IMPOSSIBLE_SEQUENCE))
    await lost.wait()
    await asyncio.to_thread(broker.server.restart, kill=False)
    with pytest.raises(Conflict):
        await probe


@pytest.mark.slow
async def test_a_lease_ends(broker):
    lost, bucket = [], await broker.bucket()
    config = LeaseConfig(renew_s=0.05, retry_s=0.05)
    async with Leases(bucket, Holder(name="a", epoch=1), config=config, on_lost=lambda _, why: lost.append(why)) as own:
        await own.acquire("till")
        await broker.back_up()
        async with bucket.watch() as renewals:
            for _ in range(3):
                await anext(renewals)
        assert not lost
        await broker.restore()
        await until(lambda: lost)
        assert lost == ["the store was restored to an earlier state"]


@pytest.mark.slow
async def test_the_only_writer_of_a_checkpoint_goes_on_and_a_fenced_writer_stays_fenced(broker):
    fenced, current = Checkpoints(await broker.bucket()), Checkpoints(await broker.bucket())
    await fenced.save("till", b"1")
    await broker.back_up()
    await current.claim("till")
    await current.save("till", b"2")
    with pytest.raises(Conflict):
        await fenced.save("till", b"old")
    await broker.restore()
    with pytest.raises(Conflict):
        await fenced.save("till", b"old")
    for state in (b"3", b"4", b"5"):
        await current.save("till", state)
        assert (await Checkpoints(await broker.bucket()).load("till")).state == state


@pytest.mark.slow
async def test_a_replaced_writer_that_saves_first_after_the_restore_does_not_fence_its_successor(broker):
    replaced, current = Checkpoints(await broker.bucket()), Checkpoints(await broker.bucket())
    await replaced.save("till", b"1")
    await broker.back_up()
    await current.claim("till")
    await current.save("till", b"200")
    await broker.restore()
    await replaced.save("till", b"1")
    await current.save("till", b"201")
    with pytest.raises(Conflict):
        await replaced.save("till", b"2")
    assert (await current.load("till")).state == b"201"


@pytest.mark.slow
async def test_a_writer_that_claims_after_the_restore_fences_the_earlier_writer(broker):
    first, running = Checkpoints(await broker.bucket()), Checkpoints(await broker.bucket())
    await first.save("till", b"1")
    await broker.back_up()
    for state in (b"2", b"3", b"4"):
        await first.save("till", state)
    await running.claim("till")
    async with broker.restoring() as link:
        assert (await Checkpoints(await Bucket.open(link, "seats", realm="agentbus")).claim("till")).state == b"1"
    with pytest.raises(Conflict):
        await running.save("till", b"5")


class Counter(CheckpointedAgent):
    count = 0

    def snapshot(self):
        return Int64Value(value=self.count)

    def restore(self, state):
        self.count = Int64Value.FromString(state).value


@pytest.mark.slow
async def test_a_running_agent_returns_to_the_restored_state(broker):
    async with Node(broker.server.url, agents=[first := Counter()]):
        first.count = 1
    await broker.back_up()
    async with Node(broker.server.url, agents=[second := Counter()]):
        second.count = 2
    async with Node(broker.server.url, agents=[running := Counter()]):
        assert running.count == 2
        await broker.restore()
        await until(lambda: running.count == 1)
    async with Node(broker.server.url, agents=[successor := Counter()]):
        assert successor.count == 1
