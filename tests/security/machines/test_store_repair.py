"""Machines whose stores are damaged, or whose disks refuse writes. No machine runs an enroller."""

import asyncio
import shutil
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import pairwise

import pytest
from structlog.testing import capture_logs

from agentbus._concurrency._retry import retry
from agentbus._concurrency._tasks import background
from agentbus.errors import AgentBusError, StorageFailed
from agentbus.security._machine_runner import Machine
from agentbus.security.realm import _store_repair
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._peer_replicas import check_replaceable, has_majority
from agentbus.security.realm._restore_access import operator_connection
from agentbus.security.realm._skipped_events import stored_positions
from agentbus.security.realm._store_repair import FINDING, StoreRepair
from agentbus.transports.embedded._store_check import LOSSES, stream_folders
from agentbus.transports.nats._replica_comparison import ReplicaComparison
from agentbus.transports.nats._snapshots import call, request
from harness.damaged_stores import blocks_of, flipped_bit, lost_file, lost_tail, until_complete, zeroed_block
from harness.machine_fleet import Fleet
from harness.waiting import until
from tests.security.machines.test_skipped_events import receive_events
from tests.transports.server_world import alive
from tests.transports.test_store_check import contents, filled
from tests.virtual_loop import VirtualLoop

LOG = "agentbus_plant_log"


async def patiently(attempt):
    return await retry(attempt, AgentBusError, 0.2, timeout_s=90)


async def create_log(transport, replicas):
    # The small limit makes nats-server use small blocks.
    settings = {"name": LOG, "subjects": ["plant.log.>"], "num_replicas": replicas, "max_bytes": 100_000}
    await patiently(lambda: call(transport, f"STREAM.CREATE.{LOG}", settings))


async def store(transport, number):
    headers = {"Nats-Msg-Id": str(number)}
    return await patiently(lambda: request(transport, "plant.log.a", b"x" * 2000, headers=headers, timeout_s=2))


def set_aside(fleet, number):
    return sorted(fleet.data(number).glob("damaged-2*"))


def refusals(logs):
    return [entry["why"] for entry in logs if "stays stopped" in entry["event"]]


@asynccontextmanager
async def machine(fleet, number, **options):
    """Run a machine, and yield a list that gets an entry when its server starts."""
    started = []
    runner = Machine(fleet.file(number), fleet.data(number), enroller=False, valid_s=3600, **options)
    async with background(runner.run(started.append), "machine"):
        yield started


@pytest.fixture
async def cluster(tmp_path):
    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start(enroller=False)
        async with operator_connection(fleet.realm) as transport:
            await create_log(transport, 3)
            consumer = {"stream_name": LOG, "config": {"durable_name": "till", "ack_policy": "explicit"}}
            await patiently(lambda: call(transport, f"CONSUMER.CREATE.{LOG}.till", consumer))
            for number in range(40):
                await store(transport, number)
            await until_complete(transport, LOG)
        yield fleet


async def stop_with_snapshots(fleet, *numbers):
    """Stop the servers, restarting and stopping them again until they have compacted their Raft logs.

    Otherwise, replaying a Raft log would restore a lost file.
    """
    await fleet.stop(*numbers)
    while any(raft_log_has_messages(fleet.data(number)) for number in numbers):
        await fleet.start(*numbers, enroller=False)
        async with operator_connection(fleet.realm) as transport:
            await until_complete(transport, LOG)
        await fleet.stop(*numbers)


def raft_log_has_messages(data):
    return any(b"x" * 2000 in block.read_bytes() for block in data.glob("jetstream/jetstream/*/_js_/S-*/msgs/*.blk"))


async def until_repaired(fleet, number, times):
    await until(lambda: len(set_aside(fleet, number)) == times, within_s=120)
    async with operator_connection(fleet.realm, fleet.realm.public.urls[0]) as transport:
        await until_complete(transport, LOG)
    await until(lambda: sum(each.read_bytes().count(b"x" * 2000) for each in blocks_of(fleet.data(number), LOG)) == 40)


@pytest.mark.extended
@pytest.mark.timeout(300)
async def test_machine_repairs_a_lost_file_and_a_bit_that_flips_while_it_runs(cluster, monkeypatch):
    await stop_with_snapshots(cluster, 3)
    lost_file(blocks_of(cluster.data(3), LOG)[1:])
    monkeypatch.setattr(_store_repair, "SCRUB_S", 1.0)
    await cluster.start(3, enroller=False)
    await until_repaired(cluster, 3, times=1)
    blocks = blocks_of(cluster.data(3), LOG)
    (deleted := blocks[0].parents[2] / "KV_plant_deleted").mkdir()  # One deleted stream does not prevent a repair.
    flipped_bit(blocks)
    damaged = blocks[0].read_bytes()
    await until_repaired(cluster, 3, times=2)
    assert damaged in contents(set_aside(cluster, 3)[1]).values()
    assert set_aside(cluster, 1) == set_aside(cluster, 2) == []
    await until_refused(cluster, 3, [deleted], "none of this server's streams")
    await check_that_the_only_replica_of_a_consumer_prevents_a_repair(cluster)


@pytest.mark.extended
@pytest.mark.timeout(400)
async def test_repair_lists_the_damaged_events_that_a_consumer_has_passed(cluster, monkeypatch):
    async def after_the_damage(data, find=_store_repair.find_bad_blocks):
        if data == cluster.data(3) and is_running:
            await is_damaged.wait()
        return await find(data)

    is_running, is_damaged = False, asyncio.Event()
    await cluster.stop(3)
    monkeypatch.setattr(_store_repair, "SCRUB_S", 1.0)
    monkeypatch.setattr(_store_repair, "find_bad_blocks", after_the_damage)
    await cluster.start(3, enroller=False)
    is_running = True
    async with operator_connection(cluster.realm) as transport:
        await until_complete(transport, LOG)
        flipped_bit(blocks_of(cluster.data(3), LOG))
        await receive_events(transport, "till", 25)
    await until(lambda: any(each.delivered >= 25 for each in stored_positions(cluster.data(3)).values()))
    is_damaged.set()
    await until(lambda: set_aside(cluster, 3) and (cluster.data(3) / LOSSES).exists(), within_s=180)
    assert (cluster.data(3) / LOSSES).read_text() == f"possibly skipped by consumer till: events 8 to 15 of {LOG}"


async def check_that_the_only_replica_of_a_consumer_prevents_a_repair(cluster):
    settings = {"durable_name": "alone", "ack_policy": "explicit", "num_replicas": 1}
    async with operator_connection(cluster.realm) as transport:
        consumer = {"stream_name": LOG, "config": settings}
        created = await patiently(lambda: call(transport, f"CONSUMER.CREATE.{LOG}.alone", consumer))
    number = int(created["cluster"]["leader"].removeprefix("plant-"))
    await until_refused(cluster, number, stream_folders(cluster.data(number)), "consumer alone")


async def until_refused(cluster, number, streams, why):
    check = partial(check_replaceable, MachineFile.load(cluster.file(number)), streams)
    with pytest.raises(StorageFailed, match=why):
        await retry(check, AgentBusError, 0.2, only_if=lambda error: why not in str(error))


@pytest.mark.extended
@pytest.mark.timeout(300)
async def test_two_damaged_servers_keep_their_stores_even_if_one_is_allowed_to_run(cluster, monkeypatch):
    monkeypatch.setattr(_store_repair, "REPORT_S", 0.0)
    await stop_with_snapshots(cluster, 2, 3)
    lost_file(blocks_of(cluster.data(2), LOG)[1:])
    for number in (2, 3):
        zeroed_block(blocks_of(cluster.data(number), LOG))
    before = contents(cluster.data(3) / "jetstream/jetstream")
    with capture_logs() as logs:
        async with machine(cluster, 3) as third:
            async with machine(cluster, 2) as second:
                addresses = [url.removeprefix("tls://") for url in cluster.realm.public.urls[1:]]
                await until(lambda: all(address in str(refusals(logs)) for address in addresses))
            assert second == third == []
        async with machine(cluster, 2, allow_damaged=True) as second:
            await until(lambda: second)
            async with machine(cluster, 3) as third:
                await until(lambda: "too few complete replicas" in str(refusals(logs)), within_s=120)
    assert third == set_aside(cluster, 2) == set_aside(cluster, 3) == []
    assert contents(cluster.data(3) / "jetstream/jetstream") == before


@pytest.mark.extended
@pytest.mark.timeout(300)
async def test_server_with_a_torn_block_and_the_last_copy_of_events_stays_stopped(cluster, monkeypatch):
    monkeypatch.setattr(_store_repair, "REPORT_S", 0.0)
    monkeypatch.setattr(_store_repair, "SUSPICION_S", 120.0)
    await stop_with_snapshots(cluster, 1, 2, 3)
    for number in (1, 2):
        lost_file(blocks_of(cluster.data(number), LOG))
    lost_tail(blocks_of(cluster.data(3), LOG))
    before = contents(cluster.data(3) / "jetstream/jetstream")
    await cluster.start(1, 2, enroller=False)
    with capture_logs() as logs:
        async with machine(cluster, 3) as started:
            await until(lambda: started or "lack the messages 1 to" in str(refusals(logs)), within_s=180)
    assert started == set_aside(cluster, 3) == [], [entry["why"] for entry in logs if "why" in entry]
    assert contents(cluster.data(3) / "jetstream/jetstream") == before


@pytest.fixture
async def lonely(tmp_path):
    """The repair of a store with one stream of one replica, on a machine whose peers are down."""
    fleet = Fleet(tmp_path, servers=3)
    fleet.copy_file(1)
    async with filled(fleet.data(), orders={}):
        pass
    return fleet, StoreRepair(fleet.data(), lambda: MachineFile.load(fleet.file()), lambda: None, allow_damaged=False)


@pytest.mark.slow
@pytest.mark.parametrize(("free", "why"), [(1 << 40, "only replica of orders"), (32 << 20, "33 MiB of free space")])
async def test_repair_waits_until_the_operator_removes_a_store_that_it_must_keep(lonely, monkeypatch, free, why):
    fleet, repair = lonely
    (fleet.data() / FINDING).write_text("found before the restart")
    monkeypatch.setattr(_store_repair, "free_bytes", lambda _: free)
    with capture_logs() as logs:
        async with background(repair.before_start(disk_was_full=False), "repair") as waiting:
            await until(lambda: refusals(logs))
            assert why in refusals(logs)[0]
            assert not waiting.done()
            shutil.rmtree(fleet.data() / "jetstream")
            await waiting
    assert set_aside(fleet, 1) == []


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "replicas"), [(flipped_bit, 1), (lost_tail, 3)])
async def test_server_starts_without_peers_if_a_block_is_torn_or_has_no_other_replica(lonely, fault, replicas):
    fleet, repair = lonely
    fault(blocks := blocks_of(fleet.data(), "orders"))
    (blocks[0].parents[1] / "meta.inf").write_text(f'{{"num_replicas": {replicas}}}')
    with capture_logs() as logs:
        await repair.before_start(disk_was_full=False)
    reasons = [entry["why"] for entry in logs if "cannot be repaired" in entry["event"]]
    assert [fleet.realm.public.urls[1].removeprefix("tls://") in why for why in reasons] == [True] * (replicas > 1)
    assert list(contents(fleet.data() / "damaged-blocks").values()) == [blocks[0].read_bytes()]


@pytest.mark.parametrize(
    ("replicas", "complete", "enough"),
    [(1, "a", False), (2, "ab", False), (3, "ab", False), (3, "bc", True), (5, "abc", False), (5, "bcd", True)],
)
def test_majority_does_not_count_the_damaged_server(replicas, complete, enough):
    assert has_majority(ReplicaComparison(replicas, frozenset(complete)), without="a") is enough


@pytest.mark.slow
async def test_machine_stores_again_after_a_write_has_failed_halfway(tmp_path):
    import resource

    async with Fleet(tmp_path) as fleet:
        await fleet.start(enroller=False)
        async with operator_connection(fleet.realm) as transport:
            await create_log(transport, 1)
            await store(transport, 1)
            resource.prlimit(fleet.pids[1], resource.RLIMIT_FSIZE, (3000, 3000))
            assert (await store(transport, 2))["seq"] == 2
            assert (await call(transport, f"STREAM.INFO.{LOG}"))["state"]["messages"] == 2
        assert not alive(fleet.pids[1])


@pytest.mark.slow
async def test_machine_stops_a_running_server_that_reads_a_damaged_block(tmp_path):
    async with Fleet(tmp_path) as fleet:
        await fleet.start(enroller=False)
        async with operator_connection(fleet.realm) as transport:
            await create_log(transport, 1)
            for number in range(40):
                await store(transport, number)
        await fleet.stop(1)  # The restart empties the server's cache.
        await fleet.start(enroller=False)
        zeroed_block(blocks_of(fleet.data(), LOG)[1:])
        with capture_logs() as logs:
            async with operator_connection(fleet.realm) as transport:
                with suppress(AgentBusError):
                    await call(transport, f"STREAM.MSG.GET.{LOG}", {"seq": 20})
            await until(lambda: not alive(fleet.pids[1]))
    assert any("reports a damaged replica" in entry["event"] for entry in logs)


@pytest.mark.slow
def test_comparisons_of_overloaded_servers_run_one_at_a_time_with_growing_pauses(tmp_path, monkeypatch):
    fleet, started_s = Fleet(tmp_path, servers=3), []
    fleet.copy_file(1)

    async def stream_info(_transport, subject, *_, **__):
        cluster = {"leader": "plant-2", "replicas": [{"name": "plant-1", "active": 1}]}
        return {"cluster": cluster, "state": {"last_seq": 0 if subject.endswith("empty") else 9}}

    async def time_out(*_, timeout_s):
        started_s.append(asyncio.get_running_loop().time())
        await asyncio.sleep(timeout_s)
        return ReplicaComparison(3, unknown=frozenset({"plant-1", "plant-2", "plant-3"}))

    monkeypatch.setattr(_store_repair, "request", stream_info)
    monkeypatch.setattr(_store_repair, "compare_replicas", time_out)
    repair = StoreRepair(tmp_path, lambda: MachineFile.load(fleet.file()), lambda: None, allow_damaged=False)
    repair._unconfirmed = {tmp_path / name for name in ("a", "b", "c", "d", "empty")}
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, capture_logs() as logs:
        runner.run(repair._compare_unconfirmed(None))
        assert [round(later - earlier) for earlier, later in pairwise(started_s)] == [60, 90, 150]
        runner.run(repair._compare_unconfirmed(None))
    levels = [entry["log_level"] for entry in logs if entry["event"] == "a replica could not be compared"]
    assert (levels[:3], levels[4:]) == (["info"] * 3, ["warning"] * 4)
