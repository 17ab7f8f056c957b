"""Stuck handlers and a blocked event loop are reported with their stacks, which only operators can read."""

import asyncio
import logging
import signal
import threading

import pytest

from agentbus import Agent, Node, every, on, rpc
from agentbus._inspection._problem_tracking import Problem, ProblemTracker
from agentbus._inspection._reported_problems import own_frame, with_reports
from agentbus.runtime import _loop_watchdog
from agentbus.runtime._discovery_protocol import NodeProblem
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.realm_servers import World
from tests.cli.commands import agentbus, end, running
from tests.monitoring.dashboard.test_dashboard import opened, view

from .test_failing_calls import Parcel, Price, causes, logged, metric


async def query_database(password):
    await asyncio.Event().wait()


class Archive(Agent):
    @on(Parcel, concurrency=3, stuck_after_s=0.5)
    async def store(self, parcel, ctx):
        await query_database(parcel.mode)


class Sweeper(Agent):
    @every(1.0)
    async def sweep(self, ctx):
        await query_database("hunter2")


def test_stuck_handlers_and_timers_are_logged_once_and_reported_while_they_last():
    async def scenario(sim):
        node = await sim.node("back", agents=[Archive(), Sweeper()])
        for _ in range(3):
            await node.publish(Parcel(mode="hunter2"))
        await sim.sleep(200)
        assert sorted(await causes(node)) == ["archive.store is stuck", "sweeper.sweep is stuck"]
        assert metric(node, "problem", "agent") == {"archive": 1, "sweeper": 1}
        lines = logged(sim, "a handler is stuck")
        assert [each["behavior"] for each in lines] == ["store", "sweep"]
        assert all(each["exception"].endswith("in query_database") and "hunter2" not in str(each) for each in lines)
        await node.remove("archive")
        await sim.sleep(70)
        assert await causes(node) == ["sweeper.sweep is stuck"]

    Simulation().run(scenario)


def test_reported_problems_explain_their_effects():
    others = {"vanished/post": "", "stalled/mail": "mailer", "backlog/durable/log": "archive", "dead/x": "archive"}
    symptoms = [Problem(key=key, title=key, view=("", {}), agent=agent) for key, agent in others.items()]
    reports = [
        NodeProblem(kind="blocked", node="post", agent="mailer", subject="send"),
        NodeProblem(kind="stuck", node="back", agent="archive", subject="store"),
        *(NodeProblem(kind="calls", agent="archive", outcome=each) for each in ("Busy", "SchemaMismatch")),
    ]
    found = ProblemTracker().update(with_reports(symptoms, reports, 100), 100, first_look=True, dismissed={})
    assert {each.key: each.cause for each in found if each.cause} == {
        **dict.fromkeys(("vanished/post", "stalled/mail"), "blocked/mailer/send"),
        **dict.fromkeys(("backlog/durable/log", "calls/archive/Busy"), "stuck/archive/store"),
    }


@pytest.mark.parametrize(
    "files",
    [
        ("/srv/shop.py", "/srv/db.py", "/src/agentbus/runtime/_work.py"),
        ("/srv/shop.py", "/srv/db.py", "/v/site-packages/driver.py", "/usr/lib/python3.14/ssl.py"),
        ("/v/site-packages/agentbus/_worker.py", "/v/site-packages/shop.py", "/v/site-packages/driver.py"),
    ],
)
def test_a_stack_is_summarized_by_the_line_of_the_application(files):
    assert own_frame([f"{file}:1 in f" for file in files]) == f"{files[1]}:1 in f"


class BlockLog(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines, self.written = [], threading.Event()

    def emit(self, record):
        if "send_mail" in (text := record.getMessage()):
            self.lines.append(text)
            self.written.set()

    def send_mail(self):
        """Block until the block is logged."""
        assert self.written.wait(30)


@pytest.fixture
def block_log(monkeypatch):
    monkeypatch.setattr(_loop_watchdog, "PERIOD_S", 0.02)
    monkeypatch.setattr(_loop_watchdog, "BLOCKED_S", 0.2)
    logging.getLogger("agentbus").addHandler(log := BlockLog())
    yield log
    logging.getLogger("agentbus").removeHandler(log)


@pytest.mark.slow
@pytest.mark.parametrize("behavior", ["request", "event", "timer"])
async def test_a_blocked_loop_is_logged_while_it_is_blocked_and_shown_afterwards(block_log, tmp_path, behavior):
    decorator = {"request": rpc(Price, Price), "event": on(Price, durable="mail"), "timer": every(0.1)}[behavior]

    class Mailer(Agent):
        @decorator
        async def send(self, *_):
            await ready.wait()
            block_log.send_mail()
            return Price() if behavior == "request" else None

    url, ready = f"memory://blocked-{behavior}", asyncio.Event()
    async with opened(tmp_path, url) as page, Node(url, realm="shop", agents=[Archive(), Mailer()]) as node:
        ready.set()
        await (
            node.request(Price(), Price, timeout_s=60) if behavior == "request" else node.publish(Price(), durable=True)
        )
        shown = await view(page, "problems", lambda view: "send_mail" in str(view))
    [card] = [each for each in shown["problems"] if "send_mail" in each["stack"]]
    assert card["title"] == "mailer.send has blocked the event loop"
    [line] = block_log.lines
    assert "agent=mailer behavior=send" in line
    assert asyncio.get_running_loop() not in _loop_watchdog._watchdogs


async def test_a_block_in_a_task_of_a_handler_names_the_agent(block_log):
    class Mailer(Agent):
        @rpc(Price, Price)
        async def send(self, price, ctx):
            await asyncio.gather(self.deliver())
            return price

        async def deliver(self):
            block_log.send_mail()

    async with Node("memory://", agents=[Archive(), Mailer()]) as node:
        await node.request(Price(), Price, timeout_s=60)
    assert "agent=mailer" in block_log.lines[0]


BLOCKS_ONCE = """
import pathlib, re, threading, agentbus

class Mailer(agentbus.Agent):
    @agentbus.every(1.0)
    async def send(self, ctx):
        if not pathlib.Path("blocked").exists():
            pathlib.Path("blocked").touch()
            {}
"""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("code", "place", "detail"),
    [
        ("threading.Event().wait()", "mailer.send", "mail.py:9 in send"),
        ("re.match('(a+)+$', 'a' * 99 + 'b')", "Code on node post", "held the GIL"),
    ],
)
async def test_the_next_process_reports_a_block_that_was_ended_by_a_kill(tmp_path, code, place, detail):
    (tmp_path / "mail.py").write_text(BLOCKS_ONCE.format(code))
    server = NatsServer(tmp_path).start()
    options = ("--heal", "--hang-timeout", "5", "--node-name", "post", "--realm", "shop", "--url", server.url)
    try:
        async with opened(tmp_path, server.url) as page, running("run", "mail:Mailer", *options, cwd=tmp_path) as pool:
            shown = await view(page, "problems", lambda view: detail in str(view) and "crash/post" in str(view))
            await end(pool, signal.SIGTERM)
    finally:
        server.stop(kill=True)
    assert [card["title"] for card in shown["problems"]] == [f"{place} has blocked the event loop"]


@pytest.mark.extended
async def test_only_operators_read_stacks(tmp_path):
    world = World(tmp_path)
    world.start()
    try:
        back = Node(identity=world.identity("back"), agents=[Archive()], drain_s=0.1)
        async with world.enroller(), back:
            await back.publish(Parcel(mode="hunter2"))
            for role, allowed in (("operator", True), ("observer", False)):
                async with opened(tmp_path / role, identity=world.identity(f"{role}-page", role)) as page:
                    wanted = "query_database" if allowed else "archive.store is stuck"
                    shown = await view(page, "problems", lambda view, wanted=wanted: wanted in str(view))
                world.credentials(role, role).save(path := tmp_path / f"{role}.id")
                listed = await agentbus("handlers", "archive", "--timeout", "30", "--identity", str(path))
                assert "store (event) for" in listed.out
                assert ("Stacks are not shown" in listed.err) != allowed
                for text in (str(shown), listed.out):
                    assert ("query_database" in text, "hunter2" in text) == (allowed, False)
                assert (
                    "archive.store is stuck (1 handler). Node back."
                    in (await agentbus("ps", "--timeout", "30", "--identity", str(path))).err
                )
            [row] = (
                await agentbus("handlers", "archive", "--timeout", "30", "--json", "--identity", str(path))
            ).objects
            assert (row["node"], row["stuck"], row["limit_s"], row["stack"]) == ("back", True, 0.5, [])
            absent = await agentbus("handlers", "other", "--timeout", "2", "--identity", str(path))
            assert (bool(absent.status), "no agent 'other' answered" in absent.err) == (True, True)
    finally:
        world.stop()
