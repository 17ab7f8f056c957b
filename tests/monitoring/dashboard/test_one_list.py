"""``doctor``, ``ps``, ``cluster``, the dashboard and its webhook report the same problems."""

import asyncio
import json
from contextlib import nullcontext, suppress
from types import SimpleNamespace

import pytest

from agentbus import Agent, Node
from agentbus._concurrency._tasks import background
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._cluster_state import ClusterState, ServerStatus, StreamStatus, name_replicas
from agentbus._inspection._discovery import Service, read_problems
from agentbus._inspection._problem_collector import current_problems
from agentbus._inspection._queries import CommandConnection
from agentbus._support import _disk_space
from agentbus.errors import NoResponders
from agentbus.messaging._requests import _call_outcomes
from agentbus.observability._counters import Outage
from agentbus.runtime import _problem_reporter
from agentbus.runtime._discovery_protocol import PROBLEMS, NodeProblem
from agentbus.runtime._store_reporter import StoreReporter
from agentbus.security import Identity
from agentbus.security.realm._store_repair import FINDING
from agentbus.storage import Bucket
from agentbus.transports import open_transport
from agentbus.transports.embedded import _full_disk
from agentbus.transports.embedded._store_check import LOSSES
from harness.damaged_stores import blocks_of, flipped_bit
from harness.machine_fleet import Fleet, eventually
from harness.waiting import until
from tests.cli.commands import agentbus, line, running
from tests.transports.test_store_check import filled

from .test_broker import Sale, server, short_delays, webhook  # noqa: F401
from .test_dashboard import opened, problems, view


async def reported_everywhere(titles, page, posts, *link):
    """Return the kinds that doctor prints, and the exit statuses of doctor, ps and cluster."""
    await view(page, "problems", lambda found: titles <= {card["title"] for card in found["problems"]})
    await until(lambda: titles <= {post["title"] for post in posts})

    def run(command):
        return eventually(
            lambda: agentbus(command, *link, "--json", "--timeout", "10"),
            lambda ended: all(title in ended.out + ended.err for title in titles),
        )

    doctor, ps, cluster = await asyncio.gather(*map(run, ("doctor", "ps", "cluster")))
    assert bool(json.loads(cluster.out)["problems"]) == cluster.status
    return {each["kind"] for each in doctor.objects}, (doctor.status, ps.status, cluster.status)


@pytest.mark.slow
async def test_failing_calls_and_a_nearly_full_bucket_are_only_warnings_of_cluster(server, tmp_path, monkeypatch):  # noqa: F811
    for module in (_call_outcomes, _problem_reporter):
        monkeypatch.setattr(module, "SAMPLE_S", 0.05)

    async def call():
        while True:
            with suppress(NoResponders):
                await web.request(Sale(number=1), Sale, to="billing")
            await asyncio.sleep(0.02)

    async with (
        webhook() as (url, posts),
        Node(server.url, realm="shop", agents=[Agent()]),
        Node(server.url, realm="shop") as web,
        opened(tmp_path, server.url, notify=url) as page,
        background(call(), "calls"),
    ):
        bucket = await Bucket.open(web.transport, "prices", realm="shop", max_bytes=1_000_000)
        for number in range(41):
            await bucket.put(f"item-{number}", bytes(20_000))
        titles = {"Most calls to billing fail with NoResponders", "Stream KV_shop_prices is nearly full"}
        found = await reported_everywhere(titles, page, posts, "--url", server.url, "--realm", "shop")
    assert found == ({"node", "stream"}, (1, 0, 0))


def set_disk_usage(monkeypatch, used_gib, free_gib, reserved_gib=0):
    """Mounting a file system of a chosen size needs root, so only `make kubernetes` fills a real disk."""
    usage = SimpleNamespace(total=(used_gib + free_gib + reserved_gib) << 30, used=used_gib << 30, free=free_gib << 30)
    monkeypatch.setattr(_disk_space, "shutil", SimpleNamespace(disk_usage=lambda _: usage))
    monkeypatch.setattr("agentbus.runtime._store_reporter.low_space_warning", _full_disk.low_space_warning)


@pytest.mark.parametrize(
    ("usage", "warning"),
    [
        ((39, 11), ""),
        ((40, 10), "80% of the disk is used, and 10,240 MiB are free"),
        ((38, 9, 3), "81% of the disk is used, and 9,216 MiB are free"),
        ((890, 110), ""),
        ((900, 100), "90% of the disk is used, and 102,400 MiB are free"),
        ((0, 0), ""),
    ],
)
def test_low_space_warning_comes_later_on_a_large_disk(usage, warning, tmp_path, monkeypatch):
    set_disk_usage(monkeypatch, *usage)
    assert _full_disk.low_space_warning(tmp_path) == warning


async def test_full_disk_hides_only_its_own_warning_about_low_space():
    broker = BrokerObserver(CommandConnection(open_transport("memory://", name="test"), "test", "shop"), "shop", None)
    reports = [NodeProblem(kind="disk_space", node=name, count=1) for name in "ab"]
    found = current_problems(broker, [], [*reports, NodeProblem(kind="disk", node="a", count=1)])
    assert [each.key for each in found] == ["disk/a", "disk_space/b"]


async def test_host_of_a_server_is_also_known_from_the_state_of_the_cluster():
    broker = BrokerObserver(CommandConnection(open_transport("memory://", name="test"), "test", "shop"), "shop", None)
    broker.cluster = ClusterState([ServerStatus(f"shop-{pod + 1}", True, host=f"pod-{pod}") for pod in range(3)], [])
    (found,) = current_problems(broker, [], [NodeProblem(kind="disk_space", node="shop-2", count=1)])
    assert found.title == "The disk of server shop-2 on pod-1 is nearly full"


async def test_problems_of_a_disk_name_the_host_of_its_server(tmp_path):
    realm = Fleet(tmp_path, servers=3, hosts=["pod-0", "pod-1", "pod-2"]).realm.public
    broker = BrokerObserver(
        CommandConnection(open_transport("memory://", name="test"), "test", "plant"), "plant", realm
    )
    broker.damage.lost["plant-3", "log"] = 1
    kinds = {"plant-1": "disk_space", "plant-2": "store", "north": "disk"}
    found = current_problems(broker, [], [NodeProblem(kind=kind, node=name, count=1) for name, kind in kinds.items()])
    assert {each.title for each in found} == {
        "The disk of server plant-1 on pod-0 is nearly full",
        "The store of server plant-2 on pod-1 is damaged",
        "Server plant-3 on pod-2 has damaged replicas",
        "The disk of server north is full",
    }


@pytest.mark.extended
async def test_machine_reports_its_filling_disk_and_its_damage_until_they_end(tmp_path, monkeypatch):
    async with Fleet(tmp_path) as fleet, webhook() as (url, posts):
        await fleet.start()
        (operator := fleet.by_hand("admin", "operator")).save(tmp_path / "admin.id")
        async with opened(tmp_path, identity=Identity(operator), notify=url) as page:
            set_disk_usage(monkeypatch, 45, 5)
            titles = {"The disk of server plant-1 is nearly full"}
            kinds, statuses = await reported_everywhere(titles, page, posts, "--identity", str(tmp_path / "admin.id"))
            assert (kinds - {"expiry"}, statuses) == ({"server"}, (1, 0, 0))
            set_disk_usage(monkeypatch, 50, 0)
            (fleet.data() / FINDING).write_text("bad records")
            titles = {"The disk of server plant-1 is full", "The store of server plant-1 is damaged"}
            kinds, statuses = await reported_everywhere(titles, page, posts, "--identity", str(tmp_path / "admin.id"))
            assert (kinds - {"expiry"}, statuses) == ({"server"}, (1, 0, 1))
            (fleet.data() / FINDING).unlink()
            set_disk_usage(monkeypatch, 10, 40)
            monkeypatch.setattr("agentbus.monitoring._dashboard._fleet.REPORT_S", 0.1)
            ended = {"disk/plant-1", "disk_space/plant-1", "store/plant-1"}
            await view(page, "problems", lambda found: not ended & problems(found).keys())


@pytest.mark.slow
async def test_single_server_reports_lost_messages_until_the_operator_accepts_the_loss(tmp_path):
    def doctor():
        return agentbus("doctor", "--url", f"embedded://{tmp_path}", "--realm", "shop")

    async with filled(tmp_path, orders={}):
        pass
    flipped_bit(blocks_of(tmp_path, "orders"))
    async with running("server", "--port", "0", "--data", str(tmp_path), "--json") as process:
        await line(process.stdout)
        ended = await eventually(doctor, lambda ended: "bad records in orders" in ended.out)
        assert (ended.status, LOSSES in ended.out) == (1, True)
        (tmp_path / LOSSES).unlink()
        await eventually(doctor, lambda ended: ended.status == 0)


async def test_reporter_notices_a_failed_write_and_answers_only_to_inboxes(tmp_path, monkeypatch):
    set_disk_usage(monkeypatch, 10, 40)
    monkeypatch.setattr(_disk_space, "free_bytes", lambda _: 5 << 20)
    reporter, stray = StoreReporter(tmp_path, "shop-1", "shop", write_failed=lambda: True), []
    async with Node("memory://", realm="shop") as node:
        link = CommandConnection(node.transport, "test", "shop")
        node.transport.subscribe("shop.register.key", lambda *message: stray.append(message))

        def ask():
            node.transport.send("$SRV.STATS", PROBLEMS, "shop.register.key")
            return link.collect("$SRV.STATS", PROBLEMS, timeout_s=0.1)

        async with background(reporter.run(lambda: nullcontext(node.transport)), "reporter"):
            await eventually(ask)
            replies = await eventually(ask)
    assert [(each.kind, each.node) for each in read_problems(replies, "shop")] == [("disk", "shop-1")]
    assert (read_problems(replies, "other"), stray) == ([], [])


def causes(stream, services=(), reports=()):
    broker = BrokerObserver(CommandConnection(open_transport("memory://", name="test"), "test", "shop"), "shop", None)
    broker.cluster = ClusterState([ServerStatus(name, True) for name in "abc"], [stream])
    return {each.key: each.remedy for each in current_problems(broker, services, reports)}


@pytest.mark.parametrize(
    ("usage", "remedy"),
    [
        ({"bytes": 79, "max_bytes": 100}, ""),
        ({"bytes": 80, "max_bytes": 100}, "--max-bytes dead=SIZE --realm shop"),
        ({"messages": 8, "max_messages": 10}, "dead --max-msgs"),
        ({"bytes": 100, "messages": 100}, ""),
        ({"bytes": 100, "max_bytes": 100, "refuses_when_full": False}, ""),
    ],
)
async def test_stream_is_nearly_full_only_if_it_will_refuse_writes(usage, remedy):
    found = causes(StreamStatus(name="dead", leader="a", **{"refuses_when_full": True, **usage}))
    assert [remedy in text for text in found.values()] == [True] * bool(remedy)


@pytest.mark.parametrize(("full", "others"), [("a", {"cannot_store/web"}), ("ab", set()), ("abc", set())])
async def test_full_disks_explain_failing_writes_only_without_a_healthy_majority(full, others):
    web = Service(id="1", name="shop", node="web", outages={"storage": Outage(for_s=20.0, error="timeout")})
    reports = [NodeProblem(kind="disk", node=name, count=1) for name in full]
    found = causes(StreamStatus(name="log", leader="c"), [web], reports)
    assert found.keys() == {f"disk/{name}" for name in full} | others


def test_absent_server_is_recognized_by_its_peer_id():
    replicas = [{"name": "Server name unknown at this time", "peer": "mWnhil4h"}, {"name": "other", "peer": "x"}]
    name_replicas([{"cluster": {"replicas": replicas}}, {}], ["prod-1", "prod-3"])
    assert [each["name"] for each in replicas] == ["prod-3", "other"]
