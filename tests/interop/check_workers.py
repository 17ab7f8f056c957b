"""Two worker processes behind a gateway, and two that share one identity."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import time
from types import SimpleNamespace

import httpx
import pytest

from agentbus import Node
from agentbus.errors import AgentBusError, BudgetExceeded
from agentbus.membership import Membership
from agentbus.monitoring._dashboard import Dashboard
from agentbus.security import Credentials
from agentbus.security._signed_frame_format import parsed
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.cli.conftest import server
from tests.cli.workers import WAIT_S, command, fetch
from tests.security.realm.conftest import world, worlds

from .worker_agents import Chat, Delegate, Deposit, Helper, Mill, Order, Payment, Who

__all__ = ["server", "world", "worlds"]

AGENTS = "tests.interop.worker_agents"
GATEWAY = ("agentbus.gateways:Gateway", "--set", 'agents=["echo"]')
NODES = ["shop--worker1", "shop--worker2"]


async def test_workers_share_the_port_of_a_gateway(server, tmp_path):
    words = (f"{AGENTS}:Echo", *GATEWAY, "--set", "port=0", "--workers", "2", "--url", server.url)
    async with command(*words, cwd=tmp_path) as running:
        pids = await running.workers()
        (url,) = {entry["url"] for entry in running.logged("gateway ready")}
        async with httpx.AsyncClient(trust_env=False, timeout=WAIT_S, headers={"Connection": "close"}) as client:
            for pid in pids.values():  # Each worker serves the port while the other one is paused.
                os.kill(pid, signal.SIGSTOP)
                assert "/openapi.json" in (await client.get(f"{url}/unknown")).text
                os.kill(pid, signal.SIGCONT)
        os.kill(pids[1], signal.SIGKILL)
        pids = await running.workers(3)
        assert int(json.loads(await fetch(f"{url}/agents/echo/who", {}))["pid"]) in pids.values()
        assert {entry["url"] for entry in running.logged("gateway ready")} == {url}
        running.process.terminate()
        assert await running.ended() == 0


async def test_port_in_use_ends_the_command(server, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        words = (f"{AGENTS}:Echo", "--monitor", str(taken.getsockname()[1]), "--workers", "2", "--url", server.url)
        async with command(*words, cwd=tmp_path) as running:
            assert await running.ended() == 1
    assert sum("the monitor cannot listen" in line for line in running.lines) == 1


@pytest.fixture
async def shop(world, tmp_path):
    """Two workers of the node ``shop``, and another node."""
    world.credentials("shop").save(tmp_path / "shop.id")
    anna = world.credentials("anna", "approver", ("payments",))
    anna.save(tmp_path / "anna.id")
    desk = ("agentbus.security.approvals:Approvals", "--set", f'approvers=["{anna.pair.public}"]')
    words = (f"{AGENTS}:Till", "agentbus.membership:Membership", *desk, "--workers", "2", "--identity", "shop.id")
    agents = {"helper": Helper(), "membership": Membership()}
    async with world.enroller(), world.node("guest", agents) as guest, command(*words, cwd=tmp_path) as running:
        pids = await running.workers()

        async def ask(message):
            return await guest.request(message, Who, to="till", timeout_s=WAIT_S)

        yield SimpleNamespace(running=running, pids=pids, guest=guest, ask=ask)


async def by_both(shop, message, at_once):
    """Send groups of concurrent requests until both workers have answered, and return all replies."""
    replies = []
    while {reply.pid for reply in replies} != set(shop.pids.values()):
        replies += await asyncio.gather(*(shop.ask(message) for _ in range(at_once)))
    return replies


async def test_workers_of_one_identity_share_locks_sessions_leases_events_and_budgets(shop):
    await by_both(shop, Deposit(account="ann"), 8)  # A handler fails if the other worker has the same key.

    replies = await by_both(shop, Chat(session="ann"), 6)
    assert sorted(int(reply.text) for reply in replies) == list(range(1, len(replies) + 1))

    for number in range(400):
        await shop.guest.publish(Order(number=number), durable=True, timeout_s=WAIT_S)
    orders = await shop.running.expect("order", 400)
    assert sorted(order["number"] for order in orders) == list(range(400))
    assert sorted({order["node"] for order in orders}) == NODES

    for _ in range(8):
        await shop.ask(Delegate())
    with pytest.raises(BudgetExceeded):
        await shop.ask(Delegate())

    (leader,) = shop.running.logged("leader")
    os.kill(shop.pids[NODES.index(leader["node"]) + 1], signal.SIGKILL)
    assert [entry["node"] for entry in await shop.running.expect("leader", 2)] == [leader["node"]] * 2


async def test_workers_of_one_identity_are_separate_members_with_their_own_approvals(shop, world, tmp_path):
    await until(lambda: sorted(peer.node for peer in shop.guest.peers.alive() if peer.id.name == "till") == NODES)
    while (await shop.ask(Who())).text != ",".join(["guest", *NODES]):  # noqa: ASYNC110
        await asyncio.sleep(0.1)

    paid = set()
    while paid != set(shop.pids.values()):
        asked = len(shop.running.logged("approval needed"))
        paying = asyncio.create_task(shop.ask(Payment()))
        call = (await shop.running.expect("approval needed", asked + 1))[-1]
        said = await agentbus("approve", "yes", call["id"], "--identity", str(tmp_path / "anna.id"))
        assert (said.status, "times" in said.err) == (0, False), said.err
        paid.add((await paying).pid)

    world.credentials("desk", "operator", ()).save(tmp_path / "desk.id")
    listed = await agentbus("ps", "--json", "--identity", str(tmp_path / "desk.id"))
    assert [entry["node"] for entry in listed.objects if entry["name"] == "till"] == NODES

    identity = world.identity("eye", "operator")
    async with (
        Node(identity=identity) as node,
        Dashboard(node, identity=identity, folder=tmp_path, port=0) as dashboard,
        httpx.AsyncClient(base_url=dashboard.local_url, trust_env=False, timeout=WAIT_S) as page,
    ):
        page.headers["Authorization"] = f"Bearer {dashboard.link.partition('token=')[2]}"
        await dashboard.facts.watch()
        await until(lambda: set(NODES) <= dashboard.facts.history.running.keys())
        states = {}
        while [states.get(name) for name in NODES] != ["running", "running"]:
            await asyncio.sleep(0.1)
            states = {tile["name"]: tile["state"] for tile in (await page.get("/api/nodes")).json()["view"]["nodes"]}
        assert (await page.get("/api/problems")).json()["view"]["problems"] == []
    assert not shop.running.logged("peer failed")


async def test_only_the_parent_renews_and_the_workers_outlive_the_first_enrolment(world, tmp_path):
    words = (f"{AGENTS}:Echo", "--workers", "2", "--identity", "shop.id")
    async with world.enroller(), world.node("guest") as guest:
        first = world.credentials("shop", valid_s=30)
        first.save(tmp_path / "shop.id")
        async with command(*words, cwd=tmp_path) as running:
            pids = await running.workers()
            await running.expect("identity renewed")
            await until(lambda: time.time() > first.enrolled.expires_s + 1)
            answered = set()
            async with asyncio.timeout(60):
                while answered != set(pids.values()):
                    try:
                        answered.add((await guest.request(Who(), Who, to="echo")).pid)
                    except AgentBusError:
                        await asyncio.sleep(0.1)
            assert (len(running.logged("identity renewed")), running.logged("worker died")) == (1, [])
    assert Credentials.load(tmp_path / "shop.id").enrolled.expires_s > first.enrolled.expires_s


async def test_workers_publish_and_handle_events_with_shared_signatures(world, tmp_path):
    enrol = ("identity", "enroll", str(tmp_path / "shop.id"), "--realm-dir", str(world.realm.folder))
    enrolled = await agentbus(*enrol, "--node", "shop", "--agent", "mill")
    assert enrolled.status == 0, enrolled.err
    words = (f"{AGENTS}:Mill", "--workers", "2", "--identity", "shop.id")
    async with (
        world.enroller(),
        world.node("desk", role="operator", names=()) as desk,
        command(*words, cwd=tmp_path) as running,
    ):
        pids, publishers, count = await running.workers(), set(), 0
        while publishers != set(pids.values()):
            publishers.add((await desk.request(Order(number=count), Who, to="mill", timeout_s=WAIT_S)).pid)
            count += Mill.BURST
        await running.expect("order", count)
        running.process.terminate()
        assert await running.ended() == 0
        last = await desk.transport.after("agentbus_plant_log", "plant.log.>", count - 1)
        assert parsed(last.body[2:])[0].proof
    assert sorted(order["number"] for order in running.logged("order")) == list(range(count))


async def test_reload_ends_a_blocked_worker_before_it_starts_new_workers(server, tmp_path):
    words = (f"{AGENTS}:Stuck", "--reload", "--workers", "1", "--drain", "0.1", "--url", server.url)
    async with command(*words, cwd=tmp_path) as running, Node(server.url) as node:
        pids = await running.workers(1)
        await node.publish(Payment())
        await running.expect("blocked")
        (tmp_path / "changed.py").touch()
        await running.expect("watching for changes", 2)
        with pytest.raises(ProcessLookupError):
            os.kill(pids[1], 0)
        assert await running.workers(2) != pids
