"""The dashboard never says that all is well while a killed process is missing, and recognizes a successor."""

from __future__ import annotations

import signal
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from agentbus import Agent, Node
from agentbus._inspection._discovery import Service
from agentbus.demos._temporary_realm import secured
from agentbus.faults import FAILED, Fault
from agentbus.messaging._durable import _node_slots
from agentbus.messaging._durable._node_slots import NodeSlot
from agentbus.messaging._durable._realm_event_history import HistoryEntry, follow_history
from agentbus.monitoring._dashboard._history_index import HistoryIndex
from agentbus.monitoring._dashboard._incidents import Incidents
from agentbus.monitoring._dashboard._roll_call import RollCall
from agentbus.security import Identity
from agentbus.security.realm._permissions import Layout
from agentbus.transports._stream_specs import StreamLimits, StreamState
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import end, environment, line, python

from .shop import Stock
from .test_dashboard import act, opened, problems, quick_rounds, server, url, view  # noqa: F401

COPY = """
import asyncio, sys
from agentbus import Agent, Node

async def main():
    async with Node(sys.argv[1], realm="shop", agents={"stock": Agent()}) as node:
        print(node.name, flush=True)
        await node.run()

asyncio.run(main())
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    return tmp_path / "home"


async def recorded(reader, *names):
    """Wait until the history has the starts of these nodes."""
    seen = set()
    reading = await follow_history(reader.transport, "shop", lambda entry: seen.add(entry.node))
    await until(lambda: seen.issuperset(names))
    reading.stop()


async def start_copy(stack, url, agent="stock", **options):  # noqa: F811
    node = await stack.enter_async_context(Node(url, realm="shop", agents={agent: Agent()}, drain_s=0.1, **options))
    await recorded(node, node.name)
    return node


async def cards(page, *keys):
    """Wait for exactly these problems. No answer until then may say that all is well."""

    def shows_them(shown):
        assert shown["problems"] or not shown["complete"]
        return set(problems(shown)) == set(keys)

    return problems(await view(page, "problems", shows_them))


@pytest.mark.slow
async def test_a_kill_among_copies_is_found_later_and_ends_with_a_restart(tmp_path, url, home):  # noqa: F811
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(python("-c", COPY, url, env=environment(AGENTBUS_HOME=str(home))))
        name = (await line(first.stdout)).strip()
        await recorded(await start_copy(stack, url), name)
        await start_copy(stack, url)
        await end(first, signal.SIGKILL)
        killed_s = time.time()
        await start_copy(stack, url, "another-program")
        async with opened(tmp_path, url) as page:
            (card,) = (await cards(page, f"vanished/{name}")).values()
            assert 0 < card["after_s"] < killed_s < card["since_s"]
            (tile,) = (each for each in (await view(page, "nodes"))["nodes"] if each["name"] == name)
            assert (tile["state"], [each["name"] for each in tile["agents"]]) == ("vanished", ["stock"])
        await start_copy(stack, url)
        restarted_s = time.time()
        async with opened(tmp_path, url) as page:
            (card,) = (await cards(page, f"crash/{name}/")).values()
            assert not card["severe"]
            assert killed_s < card["since_s"] < restarted_s
            assert name in [each["node"] for each in (await view(page, f"history?q={card['view'][1]['q']}"))["entries"]]
            assert name not in [each["name"] for each in (await view(page, "nodes"))["nodes"]]


@pytest.mark.slow
async def test_one_restart_replaces_one_node_and_a_dismissal_lasts(tmp_path, url):  # noqa: F811
    async with AsyncExitStack() as stack:
        first, second, third = [await start_copy(stack, url) for _ in range(3)]
        for node in (first, second, third):
            await node.abort()
        await start_copy(stack, url)
        async with opened(tmp_path, url) as page:
            await cards(page, f"crash/{first.name}/", f"vanished/{second.name}", f"vanished/{third.name}")
            assert (await act(page, "dismiss", key=f"vanished/{second.name}")).is_success
            await view(page, "history?q=dismissed", lambda shown: shown["entries"])
        await start_copy(stack, url)
        async with opened(tmp_path, url) as page:
            await cards(page, f"crash/{first.name}/", f"crash/{third.name}/")
            await view(page, "problems", lambda shown: shown["complete"])


@pytest.mark.slow
@pytest.mark.parametrize("name", [None, "fixed"])
async def test_an_orderly_stop_during_an_outage_is_no_crash(tmp_path, server, name):  # noqa: F811
    async with AsyncExitStack() as stack:
        node = await start_copy(stack, server.url, name=name)
        server.stop()
        await until(lambda: not node.transport.connected)
    server.start()
    async with AsyncExitStack() as stack:
        successor = await start_copy(stack, server.url, name=name)
        async with opened(tmp_path, server.url) as page:
            history = page.dashboard.facts.history
            await view(page, "history", lambda _: any(each.epoch == successor.bus.epoch for each in history.recent))
            assert (list(history.running), history.series) == ([successor.name], {})


def test_a_reported_stop_does_not_hide_the_crash_of_a_later_run():
    history = HistoryIndex()
    history.add(HistoryEntry(kind="started", node="fixed", epoch=2))
    history.add(HistoryEntry(kind="started", node="fixed", epoch=3, details={"stopped": {"fixed": 1}}))
    assert list(history.series) == [("crash", "fixed", "")]


@pytest.mark.slow
async def test_a_kill_is_found_in_a_realm_with_identities(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm, AsyncExitStack() as stack:
        identities = [Identity.load(realm.identity(name, ["stock"])) for name in ("one", "two")]
        nodes = [await stack.enter_async_context(Node(identity=each, agents=[Stock()])) for each in identities]
        operator = Identity.load(realm.identity("operator", [], role="operator"))
        async with Node(identity=operator) as reader:
            await recorded(reader, "one", "two")
        await nodes[0].abort()
        async with opened(tmp_path, identity=operator) as page:
            await cards(page, "vanished/one")


@pytest.mark.slow
async def test_a_broker_without_storage_gives_no_all_clear(tmp_path):
    broker = NatsServer(tmp_path, jetstream=False).start()
    try:
        async with opened(tmp_path, broker.url) as page:
            shown = await view(page, "problems", lambda shown: "History" in shown["unread"])
    finally:
        broker.stop(kill=True)
    assert not shown["complete"]


def test_slots_name_only_the_dead_nodes_of_the_same_program_and_are_reused(home):
    sibling = NodeSlot("sibling", "shop")
    NodeSlot("other", "mail").release(stopped=False)
    NodeSlot("stopped", "shop").release(stopped=True)
    for number in range(50):
        slot = NodeSlot(f"run{number}", "shop")
        assert slot.killed == [f"run{number - 1}"] * bool(number)
        slot.release(stopped=False)
    sibling.release(stopped=True)
    assert len(list((home / "nodes").iterdir())) == 3


def test_slots_of_many_killed_programs_stay_bounded(home, monkeypatch):
    monkeypatch.setattr(_node_slots, "MAX_SLOTS", 4)
    for number in range(10):
        NodeSlot("killed", number).release(stopped=False)
    successor = NodeSlot("successor", 9)
    successor.release(stopped=True)
    assert (successor.killed, len(list((home / "nodes").iterdir()))) == (["killed"], 4)


def test_a_node_needs_no_slot(home):
    home.write_text("no folder")
    NodeSlot("killed", "shop").release(stopped=False)
    assert NodeSlot("successor", "shop").killed == []


def test_a_replaced_node_keeps_no_incident_and_a_missing_node_does_not_expire():
    history = HistoryIndex()
    incidents, fault = Incidents(history.retired), Fault(kind=FAILED, node="old")
    history.add(HistoryEntry(kind="started", node="old"))
    incidents.on_fault(fault, "witness", 1.0)
    history.add(HistoryEntry(kind="started", node="new", details={"killed": ["old"]}))
    incidents.review(set(), 2.0)
    incidents.on_fault(fault, "late witness", 3.0)
    history.expire(7 * 86400.0)
    assert (incidents.nodes, set(history.running)) == ({}, {"new"})


def test_roll_call_needs_every_answer_and_every_record():
    def unseen(recorded, *answering, state=None):
        call = RollCall()
        if state:
            call.note_stream(state)
        services = [Service(id=n, name="a", node=n, started=datetime.fromtimestamp(1, UTC)) for n in answering]
        call.observe(recorded, services, recorded or (), 100.0)
        return " ".join(call.unseen(recorded or ()))

    full = StreamState(
        messages=10, size=990, first=5, last=14, limits=StreamLimits(max_bytes=1000), first_s=time.time() - 60
    )
    assert unseen({"a"}, "a") == unseen({"a"}, "a", state=replace(full, size=100)) == ""
    assert unseen({"a", "b"}, "a") == "the node b"
    assert unseen(None, "a") == "which nodes should run"
    assert "no record of the node b" in unseen({"a"}, "a", "b")
    assert "the history was full" in unseen(set(), state=full)
