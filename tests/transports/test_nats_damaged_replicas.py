"""Replicas that have lost messages are reported, and readers get the messages from the other replicas."""

import asyncio
import itertools
import json
from contextlib import suppress

import pytest

from agentbus import Context, Message, Node, StreamLimits, on
from agentbus._concurrency._tasks import OwnedTasks
from agentbus.entities import Entity, EntityContext
from agentbus.entities._intake import LogIntake
from agentbus.errors import StorageFailed
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.testing import Cluster
from agentbus.transports._current_reads import read_current
from agentbus.transports.nats._quorum import from_leader
from agentbus.transports.nats._replica_comparison import RangeCount, ReplicaComparer, compare_replicas, deficits
from agentbus.transports.nats._snapshots import call, until_replicated
from harness.damaged_stores import flip_bit, stopped
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.monitoring.dashboard.test_broker import observer_of
from tests.monitoring.dashboard.test_dashboard import opened, problems, view

LOG, ALARM = "agentbus_shop_log", "a replica is damaged"
SMALL_BLOCKS = 120_000
"""A stream with this limit has blocks of 32 kB."""


class Parcel(Message, package="damaged"):
    number: int
    label: bytes


class Notice(Message, package="damaged"):
    label: bytes


def label(number):
    return b"<%d>" % number + b"." * 900


async def create(transport, name, count=0, **settings):
    config = {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, "max_bytes": SMALL_BLOCKS}
    await call(transport, f"STREAM.CREATE.{name}", config | settings)
    for number in range(1, count + 1):
        await transport.store(f"{name}.{number % 2}", label(number), message_id=str(number), timeout_s=60)
    await until_replicated(transport, name)


async def compared(transport, stream):
    async with asyncio.timeout(120):
        while (found := await compare_replicas(transport, stream, timeout_s=60)).unknown:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    return found


async def assert_followed(transport, stream, subject, expected, server="server-2"):
    """Follow a stream until a consumer happens to be on `server`, and check what that consumer delivers."""
    async with asyncio.timeout(120):
        while True:
            received = []
            following = await transport.follow(stream, [subject], received.append, after=0, timeout_s=60)
            if following._gaps and following._gaps._server == server:
                break
            following.stop()
    await until(lambda: received and received[-1].sequence == expected[-1])
    following.stop()
    assert [(each.sequence, each.body) for each in received] == [(number, label(number)) for number in expected]


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        pytest.param((99, 100), (99, 100), {"a": 1}, id="one lost message"),
        pytest.param((60, 100), (50, 90), {"a": 30}, id="a loss beside retention"),
        pytest.param((95, 100), (85, 90), {}, id="retention at different moments"),
        pytest.param((0, 100), (0, 0), {}, id="a late purge"),
        pytest.param((0, 900), (0, 700), {}, id="a slow mass expiry"),
    ],
)
def test_deficits_ignore_what_the_other_replica_removes_later(before, after, expected):
    def counts(numbers):
        return {server: RangeCount(number, number, 0.0) for server, number in zip("ab", numbers, strict=True)}

    assert deficits(counts(before), counts(after)) == expected


@pytest.mark.parametrize("of_follower", [{}, {"leader": "a", "replicas": [{"name": "a"}, {"name": "c"}]}])
async def test_from_leader_discards_the_state_of_a_follower(of_follower):
    replies, of_leader = asyncio.Queue(), {"leader": "a", "replicas": [{"name": "b"}, {"name": "c"}]}
    for last, cluster in ((10, of_follower), (40, of_leader), (10, of_follower)):
        replies.put_nowait({"config": {"name": LOG, "num_replicas": 3}, "cluster": cluster, "state": last})
    assert (await from_leader(replies.get, float("inf")))["state"] == 40
    with pytest.raises(StorageFailed, match="no leader answers"):
        await from_leader(replies.get, 0.0)


@pytest.mark.extended
async def test_healthy_replicas_cause_no_alarm_under_retention_expiry_and_deletion(caplog):
    busy = {
        "full": {"max_msgs": 20},
        "aged": {"max_age": 10**9},
        "keys": {"max_msgs_per_subject": 1},
        "expiring": {"allow_msg_ttl": True},
    }
    async with Cluster(3) as cluster, Node(cluster.url) as node, OwnedTasks() as tasks:
        transport = node.transport

        async def write():
            for number, name in enumerate(itertools.cycle(busy)):
                ttl_s = 1 if name == "expiring" else None
                with suppress(StorageFailed):
                    await transport.store(f"{name}.{number % 101}", b"", message_id=str(number), ttl_s=ttl_s)

        await asyncio.gather(create(transport, "edited", 20), *(create(transport, name, **busy[name]) for name in busy))
        tasks.spawn(write(), "write")
        await transport.purge("edited", "edited.1", before=10, timeout_s=60)
        await transport.delete_message("edited", 15, timeout_s=60)
        async with asyncio.timeout(60):
            while (await call(transport, "STREAM.INFO.expiring"))["state"]["first_seq"] < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        found = await asyncio.gather(*(compared(transport, name) for name in (*busy, "edited")))
        assert [(len(each.complete), each.damaged) for each in found] == [(3, {})] * 5
        await assert_followed(transport, "edited", "edited.1", [11, 13, 17, 19])

        await create(transport, "refusing", 1, max_consumers=1)
        comparer = ReplicaComparer(transport, "refusing")
        await asyncio.wait_for(comparer.run(), 120)
        assert not comparer.result.damaged
        assert comparer._probes.created < 100
    assert ALARM not in caplog.text


@pytest.mark.extended
async def test_followers_fill_each_kind_of_gap_from_another_replica(tmp_path, caplog):
    streams = ("middle", "head", "unnoticed", "last", "twice")
    async with Cluster(3, folder=tmp_path) as cluster, Node(cluster.url_of(0)) as node:
        transport = node.transport
        await asyncio.gather(*(create(transport, name, 80) for name in streams))
        await asyncio.gather(*(cluster.elect(name, 0, timeout_s=60) for name in streams))
        async with stopped(cluster, 1), stopped(cluster, 2):
            flip_bit(tmp_path, 2, "middle", b"<40>")
            flip_bit(tmp_path, 2, "head", b"<1>")
            flip_bit(tmp_path, 2, "unnoticed", b"<41>", noticed=False)
            flip_bit(tmp_path, 2, "last", b"<79>", noticed=False)
            flip_bit(tmp_path, 2, "twice", b"<40>")
            flip_bit(tmp_path, 1, "twice", b"<45>")
        found = dict(zip(streams, await asyncio.gather(*(compared(transport, name) for name in streams)), strict=True))
        assert [*found["middle"].damaged] == [*found["head"].damaged] == ["server-2"]
        assert found["twice"].complete == {"server-0"}
        assert found["twice"].damaged["server-2"] == found["twice"].damaged["server-1"] + 5
        await asyncio.gather(*(assert_followed(transport, name, f"{name}.1", range(1, 80, 2)) for name in streams))
    assert ALARM in caplog.text


@pytest.mark.extended
async def test_a_replica_that_stops_on_a_running_server_misleads_no_reader(tmp_path):
    async with Cluster(3, folder=tmp_path) as cluster, Node(cluster.url_of(0)) as node:
        transport = node.transport
        await create(transport, LOG, 20, subjects=[f"{LOG}.>", "shop.log.>"])
        await cluster.elect(LOG, 2, timeout_s=60)
        # The server cannot create its next block, so it stops this replica and answers as if there were no leader.
        (next(tmp_path.glob(f"server-2/**/{LOG}/msgs")) / "2.blk").mkdir()
        for number in range(21, 41):
            await transport.store(f"{LOG}.0", label(number), message_id=str(number), timeout_s=60)
        await assert_followed(transport, LOG, f"{LOG}.*", range(1, 41))
        await cluster.elect(LOG, 0, timeout_s=60)
        for state, (message,) in await asyncio.gather(*(read_current(transport, LOG, [f"{LOG}.0"]) for _ in range(20))):
            assert state.last == message.sequence == 40
        assert "server-2" in (await compare_replicas(transport, LOG, timeout_s=60)).unknown
        observer = observer_of(node)
        await observer.read(["Servers"])
        assert any("server-2" in each.silent for each in observer.cluster.streams)


@pytest.mark.extended
async def test_a_damaged_leader_is_reported_and_hides_no_event_or_key(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("agentbus.monitoring._dashboard._network.COMPARISON_S", 1.0)
    monkeypatch.setattr("agentbus.transports.nats._lost_messages.COUNT_S", 60.0)
    by_singleton, by_entity = [], set()

    class Depot(CheckpointedAgent):
        singleton = True

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

        @on(Parcel, durable="depot")
        async def count(self, parcel: Parcel, ctx: Context) -> None:
            by_singleton.append(parcel.number)

    class Parcels(Entity):
        state = Notice

        @on(Parcel, key=lambda parcel: str(parcel.number))
        async def count(self, parcel: Parcel, ctx: EntityContext[Notice]) -> None:
            by_entity.add(parcel.number)

    async def read_late(intake, *arguments, read=LogIntake.read):
        """The leader's report that the log has no parcels must arrive before the parcels do."""
        events = await read(intake, *arguments)
        await until(lambda: intake.end.last)
        return events

    monkeypatch.setattr(LogIntake, "read", read_late)
    options = {"realm": "shop", "durable": StreamLimits(max_bytes=SMALL_BLOCKS)}
    async with Cluster(3, folder=tmp_path) as cluster, Node(cluster.url_of(0), **options) as node:
        transport = node.transport
        bucket = await Bucket.open(transport, "labels", realm="shop", max_bytes=SMALL_BLOCKS)
        streams = (LOG, bucket.stream)
        for number in range(50):  # The leader will lose all parcels, at the start of the log and before its end.
            event = Parcel(number=number, label=label(number)) if number < 20 else Notice(label=label(number))
            await node.publish(event, durable=True)
            await bucket.put(str(number), label(number))
        await asyncio.gather(*(until_replicated(transport, name) for name in streams))
        await asyncio.gather(*(cluster.elect(name, 0, timeout_s=60) for name in streams))
        async with stopped(cluster, 2):
            flip_bit(tmp_path, 2, LOG, b"<0>")
            flip_bit(tmp_path, 2, bucket.stream, b"<10>")
        await asyncio.gather(*(until_replicated(transport, name) for name in streams))
        await asyncio.gather(*(cluster.elect(name, 2, timeout_s=60) for name in streams))

        async with opened(tmp_path, cluster.url) as page:
            *reports, shown = await asyncio.gather(
                *(agentbus(name, "--url", cluster.url, "--realm", "shop") for name in ("cluster", "doctor")),
                view(page, "problems", lambda found: problems(found).get("damaged/server-2", {}).get("count") == 2),
            )
        assert [each.status for each in reports] == [1, 1]
        for text in (*(each.out + each.err for each in reports), json.dumps(shown)):
            assert "Server server-2 has damaged replicas" in text
            assert all(f"{name} lacks at least" in text for name in streams)

        assert (await bucket.get("12", confirmed=True)).value == label(12)
        assert await bucket.get("unused", confirmed=True) is None
        with pytest.raises(StorageFailed, match="has lost keys"):
            await read_current(transport, bucket.stream, ["$KV.shop_labels.1", "$KV.shop_labels.12"])
        caplog.clear()
        async with Node(cluster.url, agents=[Depot(), Parcels()], **options):
            await until(lambda: len(by_entity) == 20 and 19 in by_singleton)
        assert by_singleton[:20] == [*range(20)]
        assert ALARM in caplog.text
