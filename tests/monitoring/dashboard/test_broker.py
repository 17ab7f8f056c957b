"""The observer of a real broker, and the problems, notifications, metrics and commands that it feeds."""

import asyncio
import json
import time
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from starlette.responses import Response
from starlette.routing import Route

from agentbus import Agent, Context, Message, Node, StreamLimits, on
from agentbus._inspection import _broker_problems, _durable_names, _problem_tracking
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._problem_definitions import DEFINITIONS
from agentbus._inspection._queries import CommandConnection
from agentbus._readers import _homes
from agentbus._web import WebServer, web_app
from agentbus.cli._main import parse
from agentbus.demos._temporary_realm import secured
from agentbus.messaging._durable._realm_event_history import HistoryWriter
from agentbus.monitoring._dashboard import _network, _notifier
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, Wanted, create
from agentbus.security.realm._operator_folder import ENROLLER
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Cluster, RealmCluster
from agentbus.testing._nats_cluster import free_ports
from harness.nats_server import NatsServer
from harness.waiting import poll_until, until
from tests.cli.commands import agentbus, remove_durable_name
from tests.runtime.test_supervised_outages import Database, Order, writer

from .test_dashboard import act, opened, problems, view


class Sale(Message, package="observed_shop"):
    number: int


class Visit(Message, package="observed_shop"):
    page: str


class Books(Agent):
    def __init__(self):
        self.handled, self.free = 0, asyncio.Event()
        self.free.set()

    @on(Sale, durable="books", mailbox=1)
    async def book(self, sale: Sale, ctx: Context) -> None:
        await self.free.wait()
        self.handled += 1


class Totals(CheckpointedAgent):
    singleton, checkpoint_bucket, checkpoint_every_s = True, "totals", 1.0
    handled = padding = 0

    def snapshot(self):
        return str(self.handled).encode() + b" " * self.padding

    def restore(self, state):
        self.handled = int(state)

    @on(Sale, topic="north", durable="totals")
    async def count(self, sale: Sale, ctx: Context) -> None:
        self.handled += 1


@pytest.fixture
def server(tmp_path):
    running = NatsServer(tmp_path).start()
    yield running
    running.stop(kill=True)


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    for name in ("ROUND_S", "BROKER_S"):
        monkeypatch.setattr(_network, name, 0.1)
    monkeypatch.setattr(_notifier, "CHECK_S", 0.1)
    for module, name in ((_notifier, "OVER_S"), (_problem_tracking, "SETTLE_S"), (_problem_tracking, "RECOVERY_S")):
        monkeypatch.setattr(module, name, 0.3)
    for kind, definition in DEFINITIONS.items():
        monkeypatch.setitem(DEFINITIONS, kind, replace(definition, for_s=min(definition.for_s, 0.2)))


@asynccontextmanager
async def webhook():
    posts = []

    async def receive(request):
        posts.append(await request.json())
        return Response()

    async with WebServer(web_app([Route("/", receive, methods=["POST"])])) as hook:
        yield f"{hook.url}/", posts


async def sell(node, count, **options):
    for number in range(count):
        await node.publish(Sale(number=number), durable=True, **options)


async def durables(observer):
    await observer.read()
    assert observer.unreadable == {}
    return {each.name: each for each in observer.durables}


def observer_of(node, realm_file=None):
    return BrokerObserver(CommandConnection(node.transport, f"{node.name}.test", "shop"), "shop", realm_file)


def cards(found):
    return {card["key"]: sorted(each["key"] for each in card["effects"]) for card in found["problems"]}


async def test_a_full_stream_is_a_problem_only_with_unhandled_events(server):
    limits, books = StreamLimits(max_messages=20), Books()
    async with Node(server.url, realm="shop", durable=limits) as till:
        observer = observer_of(till)
        async with Node(server.url, realm="shop", agents=[books], durable=limits):
            await sell(till, 1)
            await until(lambda: books.handled)
        before = await durables(observer)
        for _ in range(30):
            await till.publish(Visit(page="home"), durable=True)
        began_s = time.time()
        await sell(till, 2)
        found = [before["books"], (await durables(observer))["books"]]
        assert began_s - 0.5 < found[1].oldest_s < time.time() + 0.5
        await sell(till, 15)
        found.append((await durables(observer))["books"])
    assert [(each.waiting, each.at_risk) for each in found] == [(0, ""), (2, ""), (17, "max_messages")]
    assert found[0].types == ["observed_shop.Sale"]


async def test_a_singleton_has_its_own_backlog_and_not_that_of_its_old_consumer(server, tmp_path, monkeypatch):
    monkeypatch.setattr(_homes, "SEARCH_S", 0.0)

    class Earlier(Agent):
        @on(Sale, topic="north", durable="totals")
        async def count(self, sale: Sale, ctx: Context) -> None:
            pass

    totals = Totals()
    async with Node(server.url, realm="shop") as till, opened(tmp_path, server.url) as page:
        async with Node(server.url, realm="shop", agents={"totals": Earlier()}):
            pass
        async with Node(server.url, realm="shop", name="office", agents=[totals]):
            await sell(till, 7, topic="north")
            await until(lambda: totals.handled == 7)
            await view(page, "broker", lambda v: [each["node"] for each in v["singletons"]] == ["office"])
        await sell(till, 3, topic="north")
        await sell(till, 5, topic="south")
        await view(page, "broker", lambda v: [each["waiting"] for each in v["entities"]] == [8])
        found = await view(page, "problems", lambda v: cards(v) == {"singleton/totals": []} and "up to 8" in str(v))
        assert found["problems"][0]["title"] == "The singleton totals runs nowhere"
        async with Node(server.url, realm="shop", agents=[Totals()]):
            await view(page, "problems", lambda v: not v["problems"] and v["complete"])


@pytest.mark.extended
async def test_a_stopped_subscriber_is_posted_and_exported_and_so_is_its_end(server, tmp_path):
    limits, books = StreamLimits(max_messages=20, drop_unfinished=True), Books()
    async with (
        webhook() as (url, posts),
        Node(server.url, realm="shop", durable=limits) as till,
        opened(tmp_path, server.url, notify=url, notify_resolved=True) as page,
    ):
        async with Node(server.url, realm="shop", agents=[Books()], durable=limits):
            pass
        await sell(till, 3)
        await until(lambda: posts)
        await sell(till, 9)
        await until(lambda: len(posts) == 2)
        assert posts[1]["title"] in (await agentbus("doctor", "--url", server.url, "--realm", "shop")).out
        await sell(till, 3)
        await view(page, "problems", lambda v: cards(v) == {"no_subscriber/books": ["lost/books"], "at_risk/books": []})
        await until(lambda: len(posts) == 3)
        assert posts[2]["cause"] == posts[0]["title"] == "No agent subscribes to books"

        reader = {"Authorization": f"Bearer {page.dashboard.metrics_token_file.read_text().strip()}"}
        metrics = []

        async def has_counted_the_last_sales():
            metrics[:] = (await page.get("/metrics", headers=reader)).raise_for_status().text.splitlines()
            return 'agentbus_realm_durable_waiting_events{durable="books",realm="shop"} 12.0' in metrics

        await poll_until(has_counted_the_last_sales)
        assert (
            'agentbus_realm_problem{kind="no_subscriber",realm="shop",title="No agent subscribes to books"} 12.0'
            in metrics
        )
        assert [line for line in metrics if "at_risk" in line]
        assert (await page.get("/api/problems", headers=reader)).status_code == 401
        assert (await page.post("/api/actions/drop", headers=reader, json={})).status_code == 401
        assert (await page.get("/metrics", headers={"Authorization": "Bearer "[:-1]})).status_code == 401

        async with Node(server.url, realm="shop", agents=[books], durable=limits):
            await view(page, "problems", lambda v: cards(v) == {"lost/books": []})
            await until(lambda: len(posts) == 5)
            assert (await act(page, "dismiss", key="lost/books")).is_success
            await until(lambda: len(posts) == 6)
        server.kill()
        await until(lambda: len(posts) == 7)
        metrics = (await page.get("/metrics", headers=reader)).text
    assert [post["status"] for post in posts if post["kind"] == "at_risk"] == ["firing", "resolved"]
    assert [(post["kind"], post["status"]) for post in posts if post["kind"] != "at_risk"] == [
        ("no_subscriber", "firing"),
        ("lost", "firing"),
        ("no_subscriber", "resolved"),
        ("lost", "resolved"),
        ("broker", "firing"),
    ]
    assert ('kind="broker"' in metrics, "durable_waiting_events" in metrics) == (True, False)


async def test_a_loss_that_a_node_has_counted_outlives_the_node(server, tmp_path):
    books, limits = Books(), StreamLimits(max_messages=5, drop_unfinished=True)
    books.free.clear()
    async with Node(server.url, realm="shop", agents=[books], durable=limits, drain_s=0) as node:
        while not node.agent_statistics("books").behaviors["book"].lost:
            await sell(node, 1)
    async with opened(tmp_path, server.url) as page:
        await view(page, "problems", lambda v: "lost/books" in problems(v))


@pytest.mark.slow
async def test_a_full_bucket_of_a_checkpointed_agent_is_named_in_the_remedy(server, tmp_path, monkeypatch):
    monkeypatch.setattr(Totals, "checkpoint_bucket_bytes", 1 << 16)
    totals = Totals()
    async with (
        Node(server.url, realm="shop", name="office", agents=[totals], drain_s=0) as node,
        opened(tmp_path, server.url) as page,
    ):
        monkeypatch.setattr(Totals, "padding", 1 << 17)
        await sell(node, 1, topic="north")
        found = await view(page, "problems", lambda v: "entity_storage/totals" in cards(v) and v["complete"])
        assert "--max-bytes totals=SIZE" in problems(found)["entity_storage/totals"]["remedy"]


@pytest.mark.extended
async def test_a_dead_server_and_a_stream_with_one_replica_are_problems(tmp_path):
    async with Cluster() as cluster, Node(cluster.url, realm="shop", durable=StreamLimits(replicas=1)) as till:
        await sell(till, 1, timeout_s=60)
        holders = {await cluster.leader(f"agentbus_shop_{kind}") for kind in ("log", "dead")}
        index = min({0, 1, 2} - holders)
        async with opened(tmp_path, cluster.url_of(min(holders))) as page:
            await view(page, "problems", lambda v: list(cards(v)) == ["replicas/"])
            assert (await act(page, "dismiss", key="replicas/")).is_success
            cluster.kill(index)
            await view(page, "problems", lambda v: list(cards(v)) == [f"server/server-{index}"])
            cluster.kill(max({0, 1, 2} - {index, min(holders)}))
            await view(page, "problems", lambda v: list(cards(v)) == ["unavailable/cluster"])


@pytest.mark.extended
async def test_an_expired_identity_is_the_cause_of_a_vanished_node(tmp_path):
    realm = create(tmp_path / "realm", Layout(realm="shop"), now_s=int(time.time()), ports=free_ports(1))

    def enrolled(node, role, valid_s):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=node, role=role, names=("*",))
        realm.enroll(pair, wanted, int(time.time()), valid_s).save(tmp_path / node)
        return Identity.load(tmp_path / node)

    async with RealmCluster(realm):
        async with Node(identity=Identity.load(realm.enroller / ENROLLER), agents=[Enroller(realm.enroller)]):
            pass
        async with (
            Node(identity=enrolled("office", "agent", 7), agents=[Books()], drain_s=0) as office,
            opened(tmp_path, identity=enrolled("ops", "operator", 3600)) as page,
        ):
            await until(lambda: not office.transport.connected)
            found = await view(page, "problems", lambda v: cards(v) == {"expired/office": ["vanished/office"]})
            assert "enroller" in found["problems"][0]["remedy"]
            dates = [
                each["subject"] for each in (await view(page, "broker", lambda v: len(v["expiries"]) == 3))["expiries"]
            ]
    assert dates == [
        "The identity of node office",
        "The TLS certificate of server shop-1",
        "The realm's certificate authority",
    ]


@pytest.mark.extended
async def test_the_observer_says_what_a_role_cannot_see(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        ended = await agentbus("ps", "--identity", str(realm.identity("watcher", [], role="observer")))
        assert "Servers and durable names could not be checked" in ended.err
        assert "role operator" in ended.err
        async with Node(identity=Identity.load(realm.identity("back", ["books", "totals"])), agents=[Books()]) as back:
            await back.remove("books")
            await sell(back, 2)
        link = "--identity", str(realm.identity("ops", [], role="operator"))
        assert (await remove_durable_name("books", *link)).objects[0]["waiting"] == 2


@pytest.mark.extended
async def test_durable_lists_names_and_deletes_one_after_asking(server):
    link, books = ("--url", server.url, "--realm", "shop"), Books()
    async with Node(server.url, realm="shop", name="office", agents=[books, Totals()]) as node:
        refused = await agentbus("durable", "rm", "books", "--yes", *link)
        assert (refused.status, "books@office still subscribes" in refused.err) == (1, True)
        assert "If they have just stopped, try again in 20 s" in refused.err
        await node.remove("books")
        await sell(node, 4)
        listed = (await agentbus("durable", "ls", "--json", *link)).objects
        assert [(each["name"], each["waiting"], each["subscribers"]) for each in listed] == [("books", 4, [])]
        for name, answer, status, text in (
            ("book", "y\n", 2, "did you mean 'books'?"),
            ("books", "", 1, "books has 4 unhandled events. Delete it?"),
            ("books", "y\n", 0, "Deleted books"),
        ):
            ended = await agentbus("durable", "rm", name, *link, stdin=answer)
            assert (ended.status, text in ended.out + ended.err) == (status, True), ended.err
        assert list(await durables(observer_of(node))) == []


async def test_an_identity_that_its_program_renews_is_not_reported_as_expiring(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        fresh = Identity(Credentials.load(realm.identity("back", ["books"])))  # like the enroller of a machine
        async with Node(identity=fresh, agents=[Books()]) as node:
            history = node.bus.shared(HistoryWriter)
            await until(lambda: history.expiries is not list)
            assert history.expiries() == []


async def test_a_handler_that_hangs_is_a_problem_if_events_wait_behind_it(server, tmp_path, monkeypatch):
    monkeypatch.setattr(_broker_problems, "STALLED_S", 0.0)
    books = Books()
    books.free.clear()
    async with Node(server.url, realm="shop", agents=[books]) as node, opened(tmp_path, server.url) as page:
        await sell(node, 1)
        await view(page, "broker", lambda v: [each["waiting"] for each in v["durables"]] == [1])
        facts = page.dashboard.facts
        assert list(_broker_problems.broker_problems(facts.broker, facts.fleet.services.values(), time.time())) == []
        await sell(node, 2)
        await view(page, "problems", lambda v: cards(v) == {"stalled/books": []})
        books.free.set()
        await view(page, "problems", lambda v: not v["problems"])


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "key"), [("ordinary", "stalled/orders"), ("entity", "entity_unheld/writer")])
async def test_remedy_names_the_restarts_that_hold_up_events(server, tmp_path, monkeypatch, kind, key):
    def names_restarts(_):
        facts = page.dashboard.facts
        found = _broker_problems.broker_problems(facts.broker, facts.fleet.services.values(), time.time())
        return any(each.key == key and "keeps restarting" in each.remedy for each in found)

    monkeypatch.setattr(_broker_problems, "STALLED_S", 0.0)
    database = Database()
    agents = [writer(kind, database, max_backoff_s=0.2)]
    async with Node(server.url, realm="shop", agents=agents) as node, opened(tmp_path, server.url) as page:
        database.error = ConnectionRefusedError
        await node.publish(Order(key="1"), durable=True)
        await view(page, "problems", names_restarts)
        database.error = None
        await until(lambda: database.orders)


async def test_a_dead_letter_names_the_own_line_and_survives_a_lone_surrogate():
    class Parser(Agent):
        @on(Sale, durable="parser", max_deliver=1)
        async def parse(self, sale: Sale, ctx: Context) -> None:
            if sale.number:
                json.loads("{")
            raise ValueError("no file \udcff")

    async with Node("memory://", agents=[Parser()]) as node:
        await sell(node, 2)
        await until(lambda: node.agent_statistics("parser").behaviors["parse"].dead_lettered == 2)
        letters = await node.dead_letters.ls()
    assert [each.reason.split(":")[0] for each in letters] == ["ValueError", "JSONDecodeError"]
    assert [each.raised_at.split(":")[0] for each in letters] == ["test_broker.py"] * 2


async def test_a_type_whose_handler_was_removed_is_reported_and_deleted_alone(server, tmp_path, monkeypatch):
    monkeypatch.setattr(_durable_names, "ABANDONED_S", 0.0)

    class Earlier(Books):
        @on(Visit, durable="books")
        async def visit(self, visit: Visit, ctx: Context) -> None:
            pass

    async with Node(server.url, realm="shop", agents={"books": Earlier()}):
        pass
    async with Node(server.url, realm="shop", agents=[Books()]) as node, opened(tmp_path, server.url) as page:
        await node.publish(Visit(page="home"), durable=True)
        (card,) = (await view(page, "problems", lambda v: v["problems"]))["problems"]
        assert card["title"] == "No agent subscribes to observed_shop.Visit under the name books"
        execute, arguments = parse(["durable", "rm", "books", "--yes", "--url", server.url, "--realm", "shop"])
        monkeypatch.setattr("agentbus.cli._broker_connection.configure_logs", lambda _: None)
        assert await asyncio.to_thread(execute, arguments) == 0
        assert (await durables(observer_of(node)))["books"].types == ["observed_shop.Sale"]


async def test_a_failing_webhook_and_a_wrong_clock_are_problems(server, tmp_path, monkeypatch):
    monkeypatch.setattr("agentbus._inspection._cluster_state.time", lambda: time.time() + 600)
    (port,) = free_ports(1)
    async with opened(tmp_path, server.url, notify=f"http://127.0.0.1:{port}/") as page:
        await view(page, "problems", lambda v: set(cards(v)) == {"unreadable/clock", "unreadable/webhook"})


async def test_a_full_mailbox_is_a_problem(server, tmp_path):
    class Counter(Agent):
        @on(Visit, mailbox=1)
        async def count(self, visit: Visit, ctx: Context) -> None:
            await asyncio.Event().wait()

    async with (
        Node(server.url, realm="shop", agents=[Counter()], drain_s=0) as node,
        opened(tmp_path, server.url) as page,
    ):
        await view(page, "problems", lambda v: v["agents"])
        for _ in range(5):
            await node.publish(Visit(page="home"))
        await view(page, "problems", lambda v: list(cards(v)) == ["dropped/counter/"])


@pytest.mark.parametrize("denied", ["$SRV.>", "$SRV.STATS"])
async def test_denied_polls_of_the_agents_are_reported(tmp_path, denied):
    user = {"user": "viewer", "password": "x", "permissions": {"publish": {"deny": [denied]}}}
    server = NatsServer(tmp_path, extra=f"authorization: {json.dumps({'users': [user]})}").start()
    try:
        async with opened(tmp_path, f"nats://viewer:x@{server.where}") as page:
            shown = await view(page, "problems", lambda shown: shown["complete"] or "Agents" in shown["unread"])
    finally:
        server.stop()
    assert not shown["complete"]
