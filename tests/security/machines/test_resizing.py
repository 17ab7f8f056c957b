"""Servers are added to a running cluster, and retired."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Node
from agentbus._concurrency._retry import retry
from agentbus.errors import ConfigurationError, Refused
from agentbus.security import Identity
from agentbus.security._machine_enroller import run_enroller
from agentbus.security.realm import Layout, RealmFolder, create
from agentbus.security.realm._cluster_resizing import ClusterResizer
from agentbus.security.realm._cluster_survey import ClusterSurvey, peer_id
from agentbus.security.realm._consumer_pause import consumers_paused
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._machine_server import unpack
from agentbus.security.realm._server_membership import add_to_folder, find_server, new_address, retire_in_folder
from agentbus.security.realm._server_push_and_drift import connect_as, system_connection
from agentbus.security.realm._site_folders import make_hub
from agentbus.transports.embedded._server_launcher import launch_server
from agentbus.transports.nats._snapshots import call
from harness.machine_fleet import Fleet, eventually, now
from harness.nats_server import binary, free_cluster_port
from harness.waiting import until
from tests.cli.commands import agentbus


@pytest.fixture
def realm(tmp_path):
    """The folder of a cluster that does not run."""
    return create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), hosts=[*"abc"], servers=3, listen="")


def config(realm, host):
    return MachineFile.load(realm.folder / f"{host}.server").settings


def test_servers_keep_their_names_and_keys_and_a_retired_name_is_not_used_again(realm):
    shared, a, b, c = config(realm, "b")["cluster"]["tls"]["pinned_certs"]
    assert add_to_folder(realm, "d", 4222, "", now()) == 4
    retire_in_folder(realm, 1, now())
    assert not (realm.folder / "a.server").exists()
    assert find_server(realm, "a") == 1
    assert add_to_folder(realm, "a", 4300, "", now()) == find_server(realm, "A") == 5

    realm = RealmFolder(realm.folder)
    assert realm.public.url == "tls://b:4222,tls://c:4222,tls://d:4222,tls://a:4300"
    assert [config(realm, host)["server_name"] for host in "bcda"] == ["plant-2", "plant-3", "plant-4", "plant-5"]
    for host in "bcda":
        cluster = config(realm, host)["cluster"]
        assert cluster["routes"] == [f"nats-route://{at}" for at in ("b:6222", "c:6222", "d:6222", "a:6300")]
        pins = cluster["tls"]["pinned_certs"]
        assert (pins[:3], len(pins), a in pins) == ([shared, b, c], 5, False)


async def test_enroller_of_a_retired_server_stops(realm, tmp_path):
    retire_in_folder(realm, 1, now())
    unpack(MachineFile.load(realm.folder / "b.server"), tmp_path / "data", enroller=True)
    with capture_logs() as logs:
        await asyncio.wait_for(run_enroller(tmp_path / "data/machine/enroller", 1, 60), 60)
    assert any("was retired" in each["event"] for each in logs)


def test_cluster_with_a_retired_server_can_become_a_hub_and_grow_and_move(realm):
    add_to_folder(realm, "d", 4222, "", now())
    retire_in_folder(realm, 1, now())
    make_hub(realm, "b:7422", now())
    add_to_folder(realm, "e", 4222, "", now())
    retire_in_folder(realm, 3, now())
    realm.renew(now(), ["b", "x", "e"])
    assert realm.state.server_uplinks == {2: "b:7422", 4: "x:7422", 5: "e:7422"}
    assert config(realm, "x")["server_name"] == "plant-4"
    assert all(config(realm, "e")[name] == config(realm, "b")[name] for name in ("leafnodes", "jetstream", "host"))


@pytest.mark.parametrize("address", ["", "d e", "../d", "d:0", "d:x", "d:65000", "tls://d:4222", "127.0.0.1"])
def test_unusable_address_of_a_new_server_is_rejected(realm, address):
    with pytest.raises(ConfigurationError):
        new_address(realm, address)


def test_unknown_or_ambiguous_server_is_rejected_with_the_list_of_servers(realm):
    add_to_folder(realm, "a", 4223, "", now())
    assert find_server(realm, "a:4223") == find_server(realm, "plant-4") == 4
    for word, problem in (("a", "several servers"), ("z", "no server"), ("", "no server")):
        with pytest.raises(ConfigurationError, match=f"{problem}.*plant-2 on b"):
            find_server(realm, word)


def test_resizing_needs_a_cluster(realm):
    realm.state = replace(realm.state, servers=1)
    with pytest.raises(ConfigurationError, match="--cluster"):
        ClusterResizer(realm, print, 1)


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("--add-server d --add-server e", "one at a time"),
        ("--add-server d --remove-server a", "one at a time"),
        ("--remove-server a --no-push", "cannot be combined with --no-push"),
        ("--add-server d --replicas 3", "goes with --remove-server"),
    ],
)
@pytest.mark.slow
async def test_options_that_do_not_fit_together_are_rejected(tmp_path, words, problem):
    ended = await agentbus("realm", "change", "realm", *words.split(), cwd=tmp_path)
    assert ended.status == 2
    assert problem in ended.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("last", "mentions", "warns"), [("123", False, False), ("124", True, False), ("456", True, True)]
)
async def test_moving_servers_explains_what_happens_to_join_tokens(tmp_path, last, mentions, warns):
    old, new = ([f"127.0.1.{digit}" for digit in digits] for digits in ("123", last))
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), hosts=old, servers=3, listen="")
    ended = await agentbus("realm", "renew", "realm", "--no-push", *(f"--host={host}" for host in new), cwd=tmp_path)
    assert ("agentbus realm join-token realm" in ended.err, "stop working" in ended.err) == (mentions, warns)
    assert (
        [config(realm, host)["host"] for host in new] == [config(realm, host)["cluster"]["host"] for host in new] == new
    )


def survey_of(servers="abcd", holders="abc", version="2.15.0", free=200):
    """Return the reports of a cluster with two streams of 100 bytes."""

    def group(names):
        return {"leader": "a", "replicas": [{"name": name} for name in names[1:]]}

    settings = {"num_replicas": len(holders), "max_bytes": 100, "storage": "file"}
    streams = [{"name": name, "config": settings, "cluster": group(holders), "state": {"bytes": 0}} for name in "ST"]
    report = {"meta_cluster": group(servers), "config": {"max_storage": free}, "reserved_storage": 0, "storage": 0}
    storage = {
        name: {**report, "account_details": [{"stream_detail": streams}] * (name in holders)} for name in servers
    }
    return ClusterSurvey({name: {"version": version} for name in servers}, storage)


@pytest.mark.parametrize(
    ("cluster", "problem"),
    [
        ({"servers": "abc"}, "only 2 of the servers would remain"),
        ({"version": "2.14.6"}, "Upgrade all servers"),
        ({"servers": "abcde", "holders": "abcde"}, "has 5 replicas, but only 4 servers"),
        ({"free": 199}, "no other server has room for stream T"),
    ],
)
def test_removal_is_refused_if_the_other_servers_cannot_take_over(cluster, problem):
    survey_of().check_removal("b", None)
    survey_of("abcde", "abcde").check_removal("b", 3)
    with pytest.raises(Refused, match=problem):
        survey_of(**cluster).check_removal("b", None)


def test_reported_counts_show_a_lagging_or_damaged_replica_despite_traffic():
    def report(messages, last):
        return {
            "account_details": [{"stream_detail": [{"name": "S", "state": {"messages": messages, "last_seq": last}}]}]
        }

    reports = {"a": report(100, 100), "ahead": report(103, 103), "copying": report(60, 60), "damaged": report(99, 100)}
    assert ClusterSurvey({}, reports).complete_replicas("S", 100) == {"a", "ahead"}


async def survey(fleet):
    names = [*map(fleet.realm.state.server_name, fleet.realm.state.server_urls)]
    async with system_connection(fleet.realm, now(), 5.0) as system:
        return await ClusterSurvey.read(system, "plant", names)


@pytest.mark.extended
async def test_cluster_grows_and_an_interrupted_retirement_is_continued(tmp_path):
    class Interrupted(Exception):
        pass

    def interrupt_the_move(progress):
        if progress.startswith("Moving"):
            raise Interrupted

    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start()
        await fleet.admitted("early")
        await fleet.change("--add-server", address := f"127.0.0.1:{free_cluster_port(1)}")
        impatient = ClusterResizer(fleet.realm, print, wait_s=0)
        assert await impatient.add(address, "") == 4
        with pytest.raises(Refused, match="nothing was changed"):  # The fourth server has not joined yet.
            await impatient.add(f"127.0.0.1:{free_cluster_port(1)}", "")
        for number in (1, 2, 3):
            fleet.copy_file(number)
        await fleet.start(4)
        before = await eventually(lambda: survey(fleet), lambda found: len(found.active) == 4)
        followers = before.storage[before.leader]["meta_cluster"]["replicas"]
        assert all(each["peer"] == peer_id(each["name"]) for each in followers)

        with pytest.raises(Interrupted):
            await retry(
                lambda: ClusterResizer(fleet.realm, interrupt_the_move, 60).remove("plant-1", None),
                Refused,
                0,
                timeout_s=90,
            )
        assert RealmFolder(fleet.realm.folder).state.servers == 4
        await fleet.change("--remove-server", "plant-1")
        await fleet.stop(1, wipe=True)
        after = await eventually(lambda: survey(fleet), lambda found: found.leader and not found.unsettled_streams())
        assert after.members == {"plant-2", "plant-3", "plant-4"}
        assert {*after.streams_on("plant-4")} == after.streams.keys() >= before.streams.keys()

        await fleet.stop(2)  # From here on, every write needs the new server.
        await fleet.admitted("late")
        register = await eventually(fleet.register)
        assert {"early", "late"} <= {each.node for each in (*register.members, *register.former)}
        with pytest.raises(Refused, match="nothing was changed"):
            await ClusterResizer(fleet.realm, print, wait_s=0).remove("plant-3", None)


def records(block):
    """Split a message block of nats-server. Each record starts with its length, whose highest bit is a flag."""
    while block:
        length = int.from_bytes(block[:4], "little") & 0x7FFFFFFF
        yield block[:length]
        block = block[length:]


@pytest.mark.extended
async def test_no_server_is_added_while_a_replica_is_damaged(tmp_path):
    def blocks():
        return [*fleet.data(3).glob("**/streams/agentbus_plant_log/msgs/*.blk")]

    async def outcome():
        try:
            await ClusterResizer(fleet.realm, print, wait_s=0).add(address, "")
        except Refused as error:
            return str(error)
        raise AssertionError("the server was added")

    address = f"127.0.0.1:{free_cluster_port(1)}"
    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start()
        async with Node(identity=Identity(await fleet.admitted("writer", "writer"))) as node:
            for number in range(20):
                event = StringValue(value=f"event {number};")
                await eventually(partial(node.publish, event, durable=True), lambda _: True)
        await until(lambda: any(b"event 19;" in block.read_bytes() for block in blocks()))
        await fleet.stop(3)
        (block,) = blocks()  # Raft could restore a lost end, but not a message in the middle.
        block.write_bytes(b"".join(each for each in records(block.read_bytes()) if b"event 10;" not in each))
        (block.parent / "index.db").unlink(missing_ok=True)
        # `agentbus server` would repair the store.
        async with launch_server(binary(), fleet.data(3), "machine/server.conf", "server.log", stop_s=10):
            await eventually(outcome, lambda text: "agentbus_plant_log is not complete on plant-3" in text)


@pytest.mark.slow
async def test_durable_consumers_are_paused_only_while_the_accounts_change(fleet):
    await fleet.admitted("first")  # The streams exist now.
    async with connect_as(fleet.realm, "operator", now(), 30) as operator:
        consumer, settings = "agentbus_plant_log.work", {"durable_name": "work", "ack_policy": "explicit"}
        await call(operator, f"CONSUMER.CREATE.{consumer}", {"stream_name": "agentbus_plant_log", "config": settings})
        async with consumers_paused(fleet.realm):
            assert (await call(operator, f"CONSUMER.INFO.{consumer}")).get("paused")
        assert not (await call(operator, f"CONSUMER.INFO.{consumer}")).get("paused")
