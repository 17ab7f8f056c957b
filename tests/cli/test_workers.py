"""``agentbus run --workers`` and ``--reload``. tests/interop/check_workers.py adds a gateway and an identity."""

from __future__ import annotations

import asyncio
import os
import re
import signal
from argparse import Namespace
from urllib.error import HTTPError

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Node
from agentbus._support._subjects import node_of, worker_name, worker_number
from agentbus.blackboard import Blackboard
from agentbus.cli._error_output import UsageError
from agentbus.cli._supervisor._worker import check_agents
from agentbus.detection import Detection
from agentbus.ledger import Ledger
from agentbus.storage.checkpoints import CheckpointedAgent
from agentbus.storage.leases import Holder
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.cli.workers import WAIT_S, command, fetch

SHOP = """
import asyncio, os, pathlib, time
from google.protobuf.wrappers_pb2 import Int64Value, StringValue
from agentbus import Agent, on, on_start, on_stop, rpc
from agentbus.storage.checkpoints import CheckpointedAgent


class Shop(Agent):
    @rpc(StringValue, Int64Value, concurrency=64)
    async def pid(self, asked, ctx):
        ctx.log.info(asked.value or "asked")
        if asked.value == "block":
            time.sleep(3600)
        while asked.value == "wait" and not pathlib.Path("go").exists():
            await asyncio.sleep(0.01)
        return Int64Value(value=os.getpid())

    @on(Int64Value, durable="orders")
    async def order(self, order, ctx):
        ctx.log.info("order", number=order.value)

    @on(StringValue, queue="packers")
    async def pack(self, parcel, ctx):
        ctx.log.info("packed", parcel=parcel.value)

    @on(StringValue)
    async def note(self, parcel, ctx):
        ctx.log.info("noted", parcel=parcel.value)

    @on_start
    async def begin(self, ctx):
        ctx.log.info("version 1")

    @on_stop
    async def end(self, ctx):
        ctx.log.info("down")


class Counter(Agent):
    __agentbus_singleton__ = "it counts in memory"
"""


@pytest.fixture
def shop(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    return tmp_path


async def ask(node, text=""):
    return (await node.request(StringValue(value=text), Int64Value, to="shop", timeout_s=WAIT_S)).value


@pytest.mark.extended
async def test_workers_share_work_are_restarted_and_drain(shop, server, realm):
    where = ("--url", server.url, "--realm", realm)
    words = ("shop:Shop", "--workers", "2", "--monitor", "0", "--node-name", "n", "--drain", "120", *where)
    async with command(*words, cwd=shop) as running, Node(server.url, realm=realm) as node:
        pids = await running.workers()
        assert {await ask(node) for _ in range(60)} == set(pids.values())
        for number in range(20):
            await node.publish(Int64Value(value=number), durable=True, timeout_s=WAIT_S)
        assert {entry["number"] for entry in await running.expect("order", 20)} == set(range(20))

        parcels = sorted(map(str, range(60)))
        for parcel in parcels:
            await node.publish(StringValue(value=parcel), spread=True)
        await running.expect("noted", 120)
        assert {entry["node"] for entry in await running.expect("packed", 60)} == {"n--worker1", "n--worker2"}

        url = running.logged("monitor listening")[0]["metrics"]
        handled = []
        while len(handled) < 2:  # On a busy machine, a worker can miss a scrape.
            handled = re.findall(r'behavior="pid",outcome="handled",worker="(\d)"} (\S+)', await fetch(url))
        assert await fetch(url.replace("metrics", "readyz")) == "ok\n"
        assert ([worker for worker, _ in handled], sum(float(count) for _, count in handled)) == (["1", "2"], 60)

        for restarts in (1, 2):
            os.kill(pids[1], signal.SIGKILL)
            pids = await running.workers(2 + restarts)
        assert [entry["restart_in_s"] for entry in running.logged("worker died")] == [0.5, 1.0]
        assert {await ask(node) for _ in range(60)} == set(pids.values())

        waiting = asyncio.create_task(ask(node, "wait"))
        await running.expect("wait")
        running.process.terminate()
        await running.expect("down")  # The idle worker has stopped, and the other one is draining.
        (shop / "go").touch()
        assert await waiting in pids.values()
        assert await running.ended() == 0
    assert sorted(entry["node"] for entry in running.logged("down")) == ["n--worker1", "n--worker2"]
    # One member of a queue group gets each event. Without a group, each worker gets it.
    assert sorted(entry["parcel"] for entry in running.logged("packed")) == parcels
    assert sorted(entry["parcel"] for entry in running.logged("noted")) == sorted(parcels * 2)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("code", "status", "text"),
    [("os.kill(os.getpid(), signal.SIGUSR1)", 128 + signal.SIGUSR1, "worker crashed"), ("os._exit(200)", 200, "")],
)
async def test_crash_during_the_first_start_ends_the_command(tmp_path, code, status, text):
    (tmp_path / "broken.py").write_text(f"import os, signal\n{code}\n")
    async with command("broken:Shop", "--workers", "1", cwd=tmp_path) as running:
        assert await running.ended() == status
    assert text in "".join(running.lines)
    assert not running.logged("worker died")


@pytest.mark.extended
async def test_killed_parent_leaves_no_worker_even_if_a_handler_blocks(shop, server, realm):
    words = ("shop:Shop", "--workers", "2", "--drain", "0.1", "--url", server.url, "--realm", realm)
    async with command(*words, cwd=shop) as running, Node(server.url, realm=realm) as node:
        await running.workers()
        blocked = asyncio.create_task(ask(node, "block"))
        await running.expect("block")
        running.process.kill()
        assert await running.ended() == -signal.SIGKILL
        blocked.cancel()
        await asyncio.gather(blocked, return_exceptions=True)


@pytest.mark.slow
async def test_singleton_is_refused_once_with_the_remedy(shop):
    ended = await agentbus("run", "shop:Counter", "--workers", "2", "--url", "nats://127.0.0.1:1", cwd=shop)
    assert (ended.status, ended.err.count("Run it in a process of its own")) == (2, 1), ended.err


@pytest.mark.parametrize(
    ("kind", "remedy"),
    [(Blackboard, "set `singleton = True`"), (Ledger, "without --workers$"), (Detection, "with --heal$")],
)
def test_refusal_of_several_workers_names_only_remedies_that_work(kind, remedy):
    with pytest.raises(UsageError, match=f"{kind.__name__}. must exist only once, because .* {remedy}"):
        check_agents(Namespace(heal=False, workers=2), {"one": kind})


@pytest.mark.parametrize("kind", [CheckpointedAgent, Ledger, Detection])
def test_single_worker_accepts_any_agent(kind):
    check_agents(Namespace(heal=False, workers=1), {"one": kind})


def test_several_workers_accept_a_checkpointed_agent_because_its_copies_stand_by():
    class Till(CheckpointedAgent):
        __agentbus_singleton__ = "it has one state"

    check_agents(Namespace(heal=False, workers=2), {"one": Till})


def test_several_workers_accept_a_singleton_only_if_the_attribute_is_true():
    class Till(Blackboard):
        singleton = True

    class Other(Blackboard):
        singleton = "yes"

    check_agents(Namespace(heal=True, workers=2), {"till": Till})
    with pytest.raises(UsageError, match="must exist only once"):
        check_agents(Namespace(heal=True, workers=2), {"other": Other})


@pytest.mark.extended
async def test_liveness_probe_fails_only_when_all_workers_hang_and_none_is_killed(shop, server, realm):
    words = ("shop:Shop", "--workers", "2", "--monitor", "0", "--url", server.url, "--realm", realm)
    async with command(*words, cwd=shop) as running:
        pids = await running.workers()
        url = running.logged("monitor listening")[0]["metrics"].replace("metrics", "healthz")
        os.kill(pids[1], signal.SIGSTOP)
        assert await fetch(url) == "ok\n"
        os.kill(pids[2], signal.SIGSTOP)
        with pytest.raises(HTTPError, match="503") as failed:
            await fetch(url)
        failed.value.close()
        os.kill(pids[1], signal.SIGCONT)
        assert await fetch(url) == "ok\n"
        assert not running.logged("worker died")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("--workers", "0"), "not a whole number above 0"),
        (("--workers", "1000"), "one for each CPU core"),
        (("--workers", "2", "--url", "memory://"), "cannot share a memory:// broker"),
    ],
)
async def test_wrong_use_of_workers_is_a_usage_error(shop, words, text):
    ended = await agentbus("run", "shop:Shop", *words, cwd=shop)
    assert (ended.status, text in ended.err) == (2, True), ended.err


@pytest.mark.extended
async def test_reload_restarts_after_a_change_and_outlasts_a_syntax_error(shop):
    async with command("shop:Shop", "--reload", "--url", "memory://", cwd=shop) as running:
        await running.expect("node started")
        (shop / "shop.py").write_text("def broken(:\n")
        await running.expect("the agents have stopped; waiting for a change")
        await until(lambda: any("SyntaxError" in line and "shop.py, line 1" in line for line in running.lines))
        (shop / "shop.py").write_text(SHOP.replace("version 1", "version 2"))
        await running.expect("version 2")
        running.process.send_signal(signal.SIGTERM)
        assert await running.ended() == 0
    assert running.logged("down")


def test_worker_name_contains_its_node_and_number():
    name = worker_name("shop--worker", 12)
    assert (node_of(name), worker_number(name)) == ("shop--worker", 12)
    assert (node_of("shop--worker0"), worker_number("shop-1")) == ("shop--worker0", 0)


def test_lease_holder_supersedes_its_own_earlier_run_but_not_another_worker():
    first = Holder(name="shop", epoch=1, node="n--worker1")
    assert Holder(name="shop", epoch=2, node="n--worker1").supersedes(first)
    assert not Holder(name="shop", epoch=2, node="n--worker2").supersedes(first)
    assert Holder(name="shop", epoch=2, node="b").supersedes(Holder(name="shop", epoch=1, node="a"))
