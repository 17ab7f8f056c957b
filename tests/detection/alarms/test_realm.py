"""Incidents and aggregates on three servers with identities, as far as the dashboard and its webhook."""

import asyncio
import sys
import time
from contextlib import AsyncExitStack
from math import inf
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus._inspection._problem_tracking import Problem
from agentbus.aggregation import Aggregator
from agentbus.detection import Alarms
from agentbus.membership import Membership
from agentbus.monitoring._dashboard import _notifier
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import Layout, Wanted, create
from agentbus.storage import Bucket
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.monitoring.dashboard.test_broker import webhook
from tests.monitoring.dashboard.test_dashboard import opened, problems, view

from .test_incidents import Flag
from .test_profiles import feed

METRIC = "GET /<b>"
KEY = f"incident/anomaly/{METRIC}"
WATCHER = """
import asyncio, math, sys
from agentbus import Node
from agentbus.detection import Alarms
from agentbus.membership import Membership

async def main():
    alarms = Alarms()
    for metric in sys.argv[2:]:
        alarms.watch(metric, silent_s=math.inf)
    async with Node(sys.argv[1], realm="shop", name="b", agents=[Membership(), alarms]):
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.extended
async def test_an_incident_is_posted_when_it_starts_grows_and_ends(tmp_path, monkeypatch):
    realm = create(tmp_path / "realm", Layout(realm="shop"), now_s=int(time.time()), servers=3, ports=free_ports(6))

    def enrolled(node, role, *names):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=node, role=role, names=names)
        return Identity(realm.enroll(pair, wanted, int(time.time()), 3600))

    def posted():
        return [
            (post["status"], post["scope"], post["error"].partition(".")[0]) for post in posts if post["key"] == KEY
        ]

    fleet = {name: (Alarms(), Aggregator()) for name in ("a", "b")}
    async with RealmCluster(realm), webhook() as (url, posts), AsyncExitStack() as stack:
        for name, (alarms, aggregator) in fleet.items():
            alarms.watch(METRIC, detector=Flag(), silent_s=inf)
            aggregator.contribute("load", 1.0)
            identity = enrolled(name, "agent", "membership", "alarms", "aggregator")
            await stack.enter_async_context(Node(identity=identity, agents=[Membership(), alarms, aggregator]))
        options = {"identity": enrolled("ops", "observer"), "notify": url, "notify_resolved": True}
        page = await stack.enter_async_context(opened(tmp_path, **options))
        await until(lambda: all(len(each.status(METRIC).watchers) == 2 for each, _ in fleet.values()), within_s=60)
        for number, (alarms, _) in enumerate(fleet.values()):
            alarms.observe(METRIC, 5)
            await until(lambda number=number: len(posted()) > number, within_s=60)
        shown = problems(await view(page, "problems", lambda found: KEY in problems(found)))
        assert shown[KEY]["title"] == "The metric GET /<b> is anomalous across the fleet"
        await until(lambda: (found := fleet["a"][1].estimate("load")) and found.count == 2, within_s=60)
        monkeypatch.setattr(_notifier, "OVER_S", 0.3)
        for alarms, _ in fleet.values():
            alarms.unwatch(METRIC)
        await until(lambda: len(posted()) > 2, within_s=60)
    assert posted()[:3] == [
        ("firing", "node", "1 of 2 nodes: a"),
        ("firing", "fleet", "2 of 2 nodes: a, b"),
        ("resolved", "fleet", "2 of 2 nodes: a, b"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("may_store", [True, False])
async def test_profiles_need_only_the_default_permissions(tmp_path, may_store):
    layout = Layout(realm="shop") if may_store else Layout(realm="shop", buckets={})
    realm = create(tmp_path / "realm", layout, now_s=int(time.time()), ports=free_ports(1))

    def node(name, agent, role="agent"):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=name, role=role, names=("alarms",) if agent else ())
        return Node(identity=Identity(realm.enroll(pair, wanted, int(time.time()), 3600)), agents=[agent] * bool(agent))

    def warnings():
        return [each for each in logs if "profiles of metrics are not stored" in each["event"]]

    old, new = Alarms(), Alarms()
    feed(old, 0, 96)
    feed(new, 96, 97)
    with capture_logs() as logs:
        async with RealmCluster(realm):
            if may_store:
                async with node("ops", None, "operator") as operator:
                    await Bucket.open(operator, "checkpoints")
            async with node("a", old):
                await until(lambda: old._profiles._tracked["disk"].saved_slot if may_store else warnings(), within_s=60)
            async with node("b", new):
                await until(lambda: new._streams["disk"].archive.known_days == 4 or warnings()[1:], within_s=60)
    assert [each["node"] for each in warnings()] == ([] if may_store else ["a", "b"])


@pytest.mark.slow
async def test_alarms_work_without_jetstream_and_warn_once(tmp_path):
    def warnings():
        return [each for each in logs if "profiles of metrics are not stored" in each["event"]]

    alarms, server = Alarms(), NatsServer(tmp_path, jetstream=False).start()
    feed(alarms, 0, 22)
    with capture_logs() as logs:
        async with AsyncExitStack() as stack:
            stack.callback(server.stop, kill=True)
            await stack.enter_async_context(Node(server.url, agents=[Membership(), alarms]))
            await until(lambda: alarms.incidents() and warnings(), within_s=60)
    assert len(warnings()) == 1


@pytest.mark.extended
async def test_a_worse_deviation_is_posted_with_its_value(tmp_path):
    def posted():
        return [post["error"] for post in posts if post["key"] == KEY]

    alarms, server = Alarms(), NatsServer(tmp_path).start()
    alarms.watch(METRIC, silent_s=inf)
    async with AsyncExitStack() as stack:
        stack.callback(server.stop, kill=True)
        url, posts = await stack.enter_async_context(webhook())
        await stack.enter_async_context(Node(server.url, realm="shop", name="a", agents=[Membership(), alarms]))
        await stack.enter_async_context(opened(tmp_path, url=server.url, notify=url))
        for count, level in enumerate((33, 36, 1)):
            for number in range(100):
                alarms.observe(METRIC, level, timestamp_s=100 * count + number)
            await until(lambda count=count: len(posted()) >= count, within_s=60)
    text = "1 of 1 nodes: a. The value on a is {}, and the usual range is 33 to 33."
    assert posted() == [text.format(36), text.format(1)]


@pytest.mark.extended
async def test_a_dead_node_causes_one_post(tmp_path):
    metrics, alarms, server = ("cpu", "disk", "rate"), Alarms(), NatsServer(tmp_path).start()
    alarms.watch(METRIC, detector=Flag(), silent_s=inf)
    async with AsyncExitStack() as stack:
        stack.callback(server.stop, kill=True)
        url, posts = await stack.enter_async_context(webhook())
        await stack.enter_async_context(Node(server.url, realm="shop", name="a", agents=[Membership(), alarms]))
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", WATCHER, server.url, *metrics)
        try:
            await until(lambda: alarms.status("cpu").watchers == ("b",), within_s=60)
            page = await stack.enter_async_context(opened(tmp_path, url=server.url, notify=url))
            await view(page, "problems", lambda found: found["complete"])
        finally:
            process.kill()
            await process.wait()
        await until(lambda: posts and len(alarms.incidents()) == len(metrics), within_s=60)
        await view(
            page, "problems", lambda found: all(f"incident/silent/{each}" in problems(found) for each in metrics)
        )
        alarms.observe(METRIC, 5)  # Any further post about the node would arrive before the post about this anomaly.
        await until(lambda: KEY in [post["key"] for post in posts], within_s=60)
    assert [post["key"] for post in posts if post["kind"] in ("vanished", "incident")] == ["vanished/b", KEY]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "is_posted"),
    [
        ("vanished/b", "incident/failed/b", False),
        ("incident/failed/b", "vanished/b", False),
        ("incident/failed/b", "incident/failed/b", False),
        ("vanished/b", "incident/failed/b, c", True),
    ],
)
async def test_a_restarted_notifier_does_not_post_a_dead_node_again(tmp_path, first, second, is_posted):
    node = SimpleNamespace(transport=SimpleNamespace(connected=False))
    facts = SimpleNamespace(watch=lambda: asyncio.sleep(0), polled=True, node=node, realm="shop", errors={})

    async def notify(scope, *keys):
        found = [Problem(key=key, title="", view=("nodes", {}), scope=scope, reported=True) for key in keys]
        notifier = _notifier.WebhookNotifier(url, facts, lambda: found, "", tmp_path, resolved=False)
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(notifier.run())
            await until(lambda: any(keys[-1] in file.read_text() for file in tmp_path.glob("notified-*.json")))
            task.cancel()

    async with webhook() as (url, posts):
        await notify("node", first)
        await notify("several", second, KEY)
    assert [post["key"] for post in posts] == [first, *[second] * is_posted, KEY]
