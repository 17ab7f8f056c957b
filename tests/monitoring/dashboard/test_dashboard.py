"""The dashboard's HTTP interface in front of real nodes. tests/interop/check_dashboard.py tests the page."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import subprocess
import sys
import time
from contextlib import asynccontextmanager

import httpx2
import pytest
from starlette.responses import Response
from starlette.routing import Route

from agentbus import Agent, Node, Refused
from agentbus._inspection._discovery import BehaviorTotals, Service
from agentbus._web import WebServer, web_app
from agentbus.demos._temporary_realm import secured
from agentbus.errors import ConfigurationError
from agentbus.faults import PEER_EVENT_KIND_FAILED, PEER_EVENT_KIND_SUSPECTED, PeerEvent
from agentbus.healing._codec import HealingAction
from agentbus.messaging._durable._realm_event_history import HistoryEntry, HistoryWriter
from agentbus.monitoring._dashboard import Dashboard, _history_index, _network
from agentbus.monitoring._dashboard._access import load_token
from agentbus.monitoring._dashboard._agent_problems import agent_problems
from agentbus.monitoring._dashboard._fleet import Fleet
from agentbus.monitoring._dashboard._history_index import HistoryIndex
from agentbus.observability._counters import Backlog
from agentbus.security import Identity
from agentbus.security.approvals import Approvals
from agentbus.security.realm._permissions import Layout
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import end, line, running
from tests.entities.expired_letter import expired_letter

from .shop import Cashier, Refund, Stock, fail, troubled_shop


@pytest.fixture
def server(tmp_path):
    running = NatsServer(tmp_path).start()
    yield running
    running.stop(kill=True)


@pytest.fixture
def url(server):
    """A real broker, because the broker in memory does not stamp entries with the time of day."""
    return server.url


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr(_network, "ROUND_S", 0.2)
    monkeypatch.setattr(_network, "BROKER_S", 0.2)
    monkeypatch.setattr("agentbus._inspection._problem_tracking.SETTLE_S", 0.2)


@asynccontextmanager
async def opened(folder, url=None, **options):
    identity = options.get("identity")
    node = Node(identity=identity) if identity else Node(url, realm="shop")
    async with (
        node,
        Dashboard(node, folder=folder, **options) as dashboard,
        httpx2.AsyncClient(base_url=dashboard.local_url, trust_env=False, timeout=60) as page,
    ):
        page.headers["Authorization"] = f"Bearer {dashboard.link.partition('token=')[2]}"
        page.dashboard = dashboard
        yield page


async def view(page, path, condition=lambda view: True):
    """Return a view as soon as the condition holds for it."""
    deadline = time.monotonic() + 120
    while True:
        answer = (await page.get(f"/api/{path}")).raise_for_status().json()
        if condition(answer["view"]):
            return answer["view"]
        assert time.monotonic() < deadline, json.dumps(answer)
        await asyncio.sleep(0.05)


def problems(view):
    """Return the problems of all cards by key, including their effects."""
    return {each["key"]: each for card in view["problems"] for each in (card, *card["effects"])}


async def act(page, name, **body):
    return await page.post(f"/api/actions/{name}", json=body)


@pytest.mark.slow
async def test_letter_with_an_expired_receipt_is_retried_only_by_force(tmp_path, url):
    async with expired_letter(url, "shop") as retried, opened(tmp_path, url) as page:
        letters = await view(page, "dead-letters", lambda v: v["count"] == 2)
        assert [group["expired"] for group in letters["groups"]] == [1]
        refused = await act(page, "retry", through=letters["through"])
        assert refused.status_code == 409
        assert "Retried 1 of 2 dead letters" in refused.text
        await until(lambda: retried == ["harmless"])
        assert (await act(page, "retry", through=letters["through"], force="no")).status_code == 400
        assert (await act(page, "retry", through=letters["through"], force=True)).is_success
        await until(lambda: retried == ["harmless", "refund"])


@pytest.mark.slow
async def test_problems_and_controls_of_a_troubled_shop(tmp_path, url):
    async with troubled_shop(url) as shop:
        async with opened(tmp_path, url, signer=(shop.anna, b"")) as page:
            kinds = {"Failing", "Given up", "Vanished", "Tool", "Retried", "Dead letters", "Approval", "Budget"}
            found = problems(await view(page, "problems", lambda v: kinds <= {p["kind"] for p in problems(v).values()}))
            assert [each["key"] for each in found["failure/billing/invoice"]["effects"]] == ["dead/billing.invoice"]
            assert [each["key"] for each in found["failure/shipping/ship"]["effects"]] == ["retried/parcels"]
            assert found["given_up/back-1/labels"]["error"] == "OSError: the printer is offline"
            assert found["retried/parcels"]["error"] == "ConnectionError: the carrier's server does not answer"
            await view(page, "problems", lambda v: [k for k in problems(v) if "vanished" in k] == ["vanished/back-2"])

            await fail(shop.client, "a new text")
            stock = "failure/stock/reserve"
            after = problems(await view(page, "problems", lambda v: problems(v)[stock]["count"] == 4))[stock]
            assert (after["error"], after["since_s"]) == (
                "LookupError: no shelf for a new text",
                found[stock]["since_s"],
            )

            talks = await view(page, "conversations")
            assert (talks["sum"]["turns"], talks["sum"]["tokens"]) == (4, 8 * 1290)
            turns = (await view(page, "conversation?agent=assistant&session=anna"))["turns"]
            assert [turn["tools"] for turn in turns] == [{"track": 1}, {"availability": 1}]
            tree = (await view(page, f"turn?id={turns[1]['id']}"))["tree"]
            assert any("assistant asks stock" in row[1] for row in tree)

            letters = await view(page, "dead-letters?q=OARS")
            assert letters["count"] == 2
            shop.billing.fixed = True
            assert (await act(page, "retry", q="OARS", through=letters["through"])).is_success
            await until(lambda: shop.billing.billed == ["oars", "oars"])
            assert (await act(page, "retry", q="OARS", through=letters["through"])).status_code == 409
            assert (await act(page, "drop")).status_code == 400
            assert (await act(page, "drop", through=(await view(page, "dead-letters"))["through"])).is_success
            assert await shop.client.dead_letters.ls() == []

            (call,) = (await view(page, "approvals"))["calls"]
            assert (await act(page, "approve", id=call["id"], sha256="00" * 32)).status_code == 409
            assert (await act(page, "refuse", id=call["id"], sha256=call["sha256"], reason="paid twice")).is_success
            with pytest.raises(Refused, match="paid twice"):
                await shop.refund

            assert [row["name"] for row in (await view(page, "turns?state=running"))["rows"]] == [shop.turn]
            assert (await act(page, "cancel", id=shop.turn)).is_success
            await view(page, "history?q=turn+cancelled+research", lambda v: v["entries"])
            assert (await act(page, "dismiss", key="vanished/back-2")).is_success
            link = page.dashboard.link

        async with opened(tmp_path, url, read_only=True, signer=(shop.anna, b"")) as page:
            assert page.dashboard.link.partition("?")[2] == link.partition("?")[2]
            await view(page, "history?q=action+dismiss", lambda v: v["entries"])
            entries = (await view(page, "history?q=action"))["entries"]
            done = [entry["summary"].split()[0] for entry in entries if entry["kind"] == "action"]
            assert done == ["Dismissed:", "Cancelled", "Refused", "Dropped", "Retried"]
            found = problems(await view(page, "problems"))
            assert found[stock]["count"] == 4
            assert "vanished/back-2" not in found
            assert (await page.get("/api/problems")).json()["controls"] == []
            assert (await act(page, "cancel", id=shop.turn)).status_code == 403


async def test_access_needs_the_token_and_an_own_address(tmp_path, url):
    async with opened(tmp_path, url, public_url="https://example.org/ops") as page:
        token = page.headers.pop("Authorization").removeprefix("Bearer ")
        assert page.dashboard.link == f"https://example.org/ops/?token={token}"
        assert (tmp_path / "token").stat().st_mode & 0o777 == 0o600
        for path in ("/", "/static/app.js", "/api/problems", "/nothing", "/?token=wrong", "/?token=%C3%A4"):
            assert (await page.get(path)).status_code == 401
        for path in ("/ops/history", "/history"):  # a proxy may keep or remove the prefix
            entered = await page.get(f"{path}?q=x&token={token}", headers={"Host": "example.org"})
            assert (entered.status_code, entered.headers["location"]) == (303, "/ops/history?q=x")
        cookie, *flags = entered.headers["set-cookie"].split("; ")
        assert {"HttpOnly", "SameSite=strict", "Secure", "Path=/ops"} <= {*flags}
        page.headers["Cookie"] = cookie
        shown = await page.get("/ops/", headers={"Host": "example.org", "Origin": "https://example.org"})
        assert '<base href="/ops/">' in shown.text
        assert token not in shown.text
        assert (await page.get("/", headers={"Host": "other.example"})).status_code == 421
        assert (await page.post("/api/actions/drop", headers={"Origin": "https://other.example"})).status_code == 403
        assert (await page.post("/api/actions/drop", content="[")).status_code == 400
        (tmp_path / "token").chmod(0o644)
        with pytest.raises(ConfigurationError, match="other users may read"):
            Dashboard(page.dashboard.facts.node, folder=tmp_path)


def test_token_survives_a_volume_with_fs_group(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    token = load_token(tmp_path / "token")
    (tmp_path / "token").chmod(0o660)
    assert load_token(tmp_path / "token") == token


@pytest.mark.slow
async def test_notifications_are_posted_once_despite_a_failure_and_a_restart(tmp_path, url):
    statuses, posts = [500], []

    async def hook(request):
        if statuses or "refused" in (await request.json())["title"]:
            return Response(status_code=statuses.pop() if statuses else 400)
        posts.append(await request.json())
        return Response()

    server = WebServer(web_app([Route("/hook", hook, methods=["POST"])]))
    async with server, Node(url, realm="shop", agents=[Stock()]) as node:
        await fail(node, "<!channel>")
        async with opened(tmp_path, url, notify=f"{server.url}/hook") as page:
            await until(lambda: list(tmp_path.glob("notified-*")))
            assert posts[0]["link"] == f"{page.dashboard.url}/?problem=failure%2Fstock%2Freserve"
            assert "&lt;!channel&gt;" in posts[0]["text"]
        await node.add(Stock(), name="annex")
        for name in ("gpt-x", "refused"):
            node.bus.shared(HistoryWriter).add("model_failure", agent="annex", name=name, error_type="Busy")
        async with opened(tmp_path, url, notify=f"{server.url}/hook"):
            await until(lambda: len(posts) > 1)
    assert [post["title"] for post in posts] == ["stock.reserve fails", "Model gpt-x of annex fails"]
    assert (tmp_path / "token").read_text().strip() not in json.dumps(posts)


async def test_the_view_of_an_agent_adds_up_its_counters(tmp_path, url):
    async with Node(url, realm="shop", agents=[Stock()]) as node, opened(tmp_path, url) as page:
        await fail(node, "boat")
        await fail(node, "oars")
        (row,) = (await view(page, "agent?name=stock", lambda v: v["behaviors"]))["behaviors"]
        assert (row["name"], row["handled"], row["failed"]) == ("reserve", 1, 1)


@pytest.mark.slow
async def test_polling_runs_only_while_somebody_watches(tmp_path, url, monkeypatch):
    monkeypatch.setattr(_network, "WATCHED_S", 0.1)
    async with Node(url, realm="shop", agents=[Stock()]) as node, opened(tmp_path, url) as page:
        facts = page.dashboard.facts
        await fail(node, "oars")
        assert facts.fleet.at_s is None
        await view(page, "problems", lambda v: v["agents"] == 1)
        await until(lambda: not any(fresh.is_set() for name, fresh in facts._fresh.items() if name != "Budgets"))


@pytest.mark.slow
async def test_search_reads_entries_that_are_not_in_memory(tmp_path, url, monkeypatch):
    for module in (_history_index, _network):
        monkeypatch.setattr(module, "RECENT", 10)
    async with Node(url, realm="shop") as node, opened(tmp_path, url) as page:
        for number in range(150):
            node.bus.shared(HistoryWriter).add("failure", agent="stock", text=f"<{number}>")
        await view(page, "problems", lambda v: [p["count"] for p in v["problems"]] == [150])
        assert len(page.dashboard.facts.history.recent) == 10
        assert [entry["error"] for entry in (await view(page, "history?q=<3>"))["entries"]] == ["<3>"]
        first = await view(page, "history")
        rest = await view(page, f"history?before={first['before']}")
        assert [e["error"] for e in first["entries"] + rest["entries"]] == [f"<{n}>" for n in reversed(range(150))]


async def test_the_history_goes_on_after_the_broker_has_lost_its_storage(tmp_path, server):
    async with Node(server.url, realm="shop", agents=[Stock()]) as node, opened(tmp_path, server.url) as page:
        for _ in range(20):
            node.bus.shared(HistoryWriter).add("failure", agent="old")
        await view(page, "history?q=old", lambda v: len(v["entries"]) == 20)
        server.kill()
        shutil.rmtree(server.folder / "js")
        server.start()
        await until(lambda: node.connections > 1 and node.transport.connected)
        await fail(node, "oars")
        await view(page, "history?q=oars", lambda v: v["entries"])


@pytest.mark.slow
async def test_a_tile_shows_the_steps_of_healing(tmp_path, url):
    async with Node(url, realm="shop") as node, opened(tmp_path, url) as page:
        await view(page, "nodes")
        for kind in (PEER_EVENT_KIND_SUSPECTED, PEER_EVENT_KIND_FAILED):
            for witness in ("b", "c"):
                await node.publish(PeerEvent(kind=kind, node="a", epoch=1), topic=witness)
            await node.transport.flush()
        await view(page, "nodes", lambda v: [tile["state"] for tile in v["nodes"]] == ["agreed"])
        await node.publish(HealingAction(kind="failed", node="a", epoch=1, action="restart", by="b"), topic="restart.b")
        await view(page, "nodes", lambda v: v["nodes"][0]["state"] == "healing")
        async with Node(url, realm="shop", name="a", agents=[Stock()]):
            (tile,) = (await view(page, "nodes", lambda v: v["nodes"][0]["state"] == "healed"))["nodes"]
    steps = [(step["stage"], step["by"]) for step in tile["steps"]]
    assert steps == [("detected", 2), ("agreed", 2), ("healing", 1), ("healed", 1)]


@pytest.mark.slow
async def test_the_role_decides_what_is_shown_and_allowed(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        back = Identity.load(realm.identity("back", ["stock"]))
        async with Node(identity=back, agents=[Stock()]) as node:
            allowed = ["retry", "drop", "cancel", "dismiss", "retry-turns", "dismiss-turns", "skip"]
            for role, controls in (("operator", allowed), ("observer", [])):
                async with opened(tmp_path, identity=Identity.load(realm.identity(role, [], role=role))) as page:
                    first = await view(page, "problems", lambda v: v["agents"] and (v["complete"] or v["unread"]))
                    assert (first["complete"], first["unread"]) == (
                        (True, [])
                        if role == "operator"
                        else (False, ["Broker", "History", "Dead letters", "Approvals", "Budgets"])
                    )
                    await fail(node, role)  # an observer has no history, and finds the failure in the counters
                    await view(page, "problems", lambda v: any(role in p["error"] for p in v["problems"]))  # noqa: B023
                    answer = (await page.get("/api/problems")).json()
                    assert (answer["controls"], bool(answer["notices"])) == (controls, role == "observer")
        anna = Identity.load(realm.identity("anna", ["refunds"], role="approver"))
        desk = Identity.load(realm.identity("desk", ["cashier", "approvals"]))
        signer = anna.credentials.pair, anna.credentials.enrolment
        async with (
            Node(identity=desk, agents=[Cashier(), Approvals(issuers=desk.issuers)]) as node,
            opened(tmp_path, identity=anna, signer=signer) as page,
        ):
            refund = asyncio.create_task(node.request(Refund(cents=5), Refund, to="cashier", timeout_s=60))
            (call,) = (await view(page, "approvals", lambda v: v["calls"]))["calls"]
            assert (await page.get("/api/problems")).json()["controls"] == ["approve", "refuse"]
            assert (await act(page, "approve", id=call["id"], sha256=call["sha256"])).is_success
            assert (await refund).cents == 5


@pytest.mark.slow
async def test_the_command_keeps_serving_old_facts_while_the_broker_is_away(tmp_path, server, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    async with running("dashboard", "--url", server.url, "--port", "0", "--json") as process:
        printed = json.loads(await line(process.stdout))
        async with httpx2.AsyncClient(base_url=printed["url"], trust_env=False, timeout=60) as page:
            assert "<main" in (await page.get(printed["link"], follow_redirects=True)).text
            async with Node(server.url, agents={"idle": Agent()}, drain_s=0.1):
                await view(page, "problems", lambda v: v["agents"] == 1 and v["complete"])
                server.kill()
                facts = await view(page, "problems", lambda v: not v["complete"])
            answer = (await page.get("/api/problems")).json()
        assert (facts["agents"], answer["connected"]) == (1, False)
        assert answer["age_s"] > 0
        assert (await end(process, signal.SIGTERM)).status == 0


@pytest.mark.slow
def test_the_dashboard_needs_only_the_extra_web(url, tmp_path):
    program = f"""
import asyncio, pathlib, sys
sys.modules.update(dict.fromkeys(["nacl", "nkeys", "pydantic", "numpy", "prometheus_client", "opentelemetry"]))
from argparse import Namespace
from agentbus import Node
from agentbus.cli.commands._dashboard import _approval_options
from agentbus.monitoring._dashboard import Dashboard

async def main():
    options = _approval_options(Namespace(key=None))
    async with Node({url!r}) as node, Dashboard(node, folder=pathlib.Path({str(tmp_path)!r}), **options) as dashboard:
        await dashboard.facts.watch()
        print(*(await dashboard.views.render("problems", {{}}))["notices"])

asyncio.run(main())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False)
    assert "[security]" in done.stdout, done.stderr
    assert "[models]" in done.stdout


@pytest.mark.parametrize(
    ("waiting", "grows"), [([0, 5, 20, 40], True), ([40, 40, 40, 40], False), ([0, 50, 90, 60], False)]
)
def test_backlog_is_a_problem_only_while_it_grows(waiting, grows):
    fleet = Fleet()
    for at, count in enumerate(waiting):
        members = [Service(id=name, name="a", durables={"d": Backlog(count, 0)}) for name in "xy"]
        fleet.observe(members, (), 6.0 * at + 1)
    trend = fleet.queues["durable", "d"]
    assert (trend.waiting, trend.grows(fleet.at_s)) == (waiting[-1], grows)


@pytest.mark.parametrize(("finished", "text"), [(0, "almost no work for 12 s"), (12, "a.bill has taken 500 ms")])
def test_backlog_is_explained_by_recent_work_and_not_by_the_mean_since_the_start(finished, text):
    fleet = Fleet()
    for at in range(4):
        counters = {"bill": BehaviorTotals(10**6 + at * finished, 0, 0, 0, 1000 + at * finished / 2, "")}
        fleet.observe(
            [Service(id="x", name="a", durables={"d": Backlog(20 * at, 0)}, counters=counters)], (), 6.0 * at + 1
        )
    (problem,) = agent_problems(fleet, HistoryIndex(), {}, fleet.at_s)
    assert text in problem.error


def test_memory_stays_level_while_agents_come_and_go():
    fleet, history = Fleet(), HistoryIndex()
    for second in range(3600):
        name = f"n{second}"
        for kind in ("started", "failure", "stopped"):
            history.add(HistoryEntry(kind=kind, node=name, agent=name, at_s=second))
        if second % 2:
            fleet.observe([Service(id=name, name=name, node=name, queued=1)], [(f"n{second - 2}", 0)], second)
        if second % 100 == 99:
            history.expire(second)
    assert (len(history.running), len(history.series), len(history.recent)) == (0, 301, _history_index.RECENT)
    assert max(map(len, (fleet.services, fleet.samples, fleet.silent, fleet.queues, fleet.rates))) == 1
