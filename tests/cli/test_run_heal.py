"""``agentbus run --heal``, in real processes."""

from __future__ import annotations

import asyncio
import os
import signal
from argparse import Namespace
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Node
from agentbus.cli._error_output import UsageError
from agentbus.cli._main import parse
from agentbus.cli._supervisor._worker import check_agents
from agentbus.cli.commands._run import _healing_of
from agentbus.errors import RequestFailed, Unauthorized
from agentbus.healing import Healer
from agentbus.membership import Membership
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.cli.workers import WAIT_S, command
from tests.security.realm.conftest import world, worlds

__all__ = ["world", "worlds"]

CABS = """
import os, pathlib, time
from google.protobuf.wrappers_pb2 import Int64Value, StringValue
from agentbus import Agent, Supervision, every, on_start, on_stop, rpc
from agentbus.detection import Finding
from agentbus.healing import Healing
from agentbus.storage import CheckpointedAgent


def ordered(name):
    '''Return True once for each time that the test has created this file.'''
    try:
        os.unlink(name)
    except FileNotFoundError:
        return False
    return True


def jam(seconds):
    time.sleep(seconds)


class Cab(Agent):
    supervision = Supervision(max_restarts=0)

    @on_start
    async def begin(self, ctx):
        if ordered("outage"):
            raise ConnectionError("the database is down")
        if ordered("slow-start"):
            jam(1.5)

    @every(0.01)
    async def drive(self, ctx):
        if ordered("fail"):
            raise RuntimeError("flat tyre")
        if ordered("hang"):
            jam(3600)

    @on_stop
    async def end(self, ctx):
        if ordered("slow-stop"):
            jam(1.5)


class Till(CheckpointedAgent):
    singleton = True
    fares = 0

    def snapshot(self):
        return Int64Value(value=self.fares)

    def restore(self, state):
        self.fares = Int64Value.FromString(state).value

    @rpc(Int64Value, StringValue)
    async def book(self, fare, ctx):
        self.fares += fare.value
        await self.save_checkpoint(ctx)
        return StringValue(value=f"{self.fares} {os.getpid()}")


class Depot(Cab):
    supervision = Supervision()


class OnlyDepot(Depot):
    singleton = True


class Witness(Agent):
    @rpc(StringValue, StringValue)
    async def report(self, accused, ctx):
        await ctx.accuse(accused.value, "lying")
        return accused


class Checker:
    async def reproduce(self, kind, accused, evidence):
        return Finding.CONFIRMED


HEALING = Healing(reproducers={"lying": Checker()})
"""
KILLED = "worker hangs, and is killed"


@pytest.fixture
def cabs(tmp_path):
    (tmp_path / "cabs.py").write_text(CABS)
    return tmp_path


@pytest.mark.extended
async def test_heal_restarts_the_node_under_its_name_and_outlasts_a_failed_start(cabs):
    async with command("cabs:Cab", "--heal", "--node-name", "n", "--url", "memory://", cwd=cabs) as running:
        await running.workers(1)
        (cabs / "fail").touch()
        await running.workers(2)
        (cabs / "outage").touch()
        (cabs / "fail").touch()
        await running.workers(3)
        running.process.terminate()
        assert await running.ended() == 0
    restarts = running.logged("worker restarts")
    assert [entry["restart_in_s"] for entry in restarts][:2] == [0.5, 1.0]
    assert "agent 'cab' must be restarted" in restarts[0]["why"]
    assert "the database is down" in "".join(running.lines)
    assert [(entry["node"], entry["agents"]) for entry in running.logged("node started")] == [("n", 4)] * 3


@pytest.mark.extended
async def test_heal_kills_a_blocked_or_frozen_worker_but_not_a_slow_start_or_stop(cabs):
    (cabs / "slow-start").touch()
    async with command("cabs:Cab", "--heal", "--hang-timeout", "1", "--url", "memory://", cwd=cabs) as running:
        first = await running.workers(1)
        (cabs / "hang").touch()
        (blocked,) = await running.expect(KILLED)
        assert (blocked["pid"], blocked["why"]) == (first[1], "its event loop has not run for 1 s")
        assert "in jam\n    time.sleep(seconds)" in blocked["stack"]

        second = await running.workers(2)
        os.kill(second[1], signal.SIGSTOP)
        frozen = (await running.expect(KILLED, 2))[1]
        assert (frozen["pid"], "frozen" in frozen["stack"]) == (second[1], True)

        await running.workers(3)
        (cabs / "slow-stop").touch()
        (cabs / "fail").touch()
        await running.expect("worker restarts")
        running.process.terminate()
        assert await running.ended() == 0
    assert [entry["status"] for entry in running.logged("worker died")] == [-signal.SIGKILL] * 2
    assert not (cabs / "slow-stop").exists()


@pytest.mark.extended
async def test_heal_combines_with_reload(cabs):
    words = ("cabs:Cab", "--heal-with", "cabs:HEALING", "--reload", "--url", "memory://")
    async with command(*words, cwd=cabs) as running:
        await running.workers(1)
        (cabs / "changed.py").touch()
        await running.workers(2)
        running.process.terminate()
        assert await running.ended() == 0
    assert [entry["agents"] for entry in running.logged("node started")] == [4, 4]


@pytest.mark.extended
async def test_singleton_moves_to_the_other_worker_with_its_state(cabs, server, realm):
    words = ("cabs:Till", "--heal", "--workers", "2", "--url", server.url, "--realm", realm)
    async with command(*words, cwd=cabs) as running, Node(server.url, realm=realm) as node:

        async def book():
            async with asyncio.timeout(WAIT_S):
                while True:
                    with suppress(RequestFailed):  # The broker may still send the request to the dead worker.
                        reply = await node.request(Int64Value(value=1), StringValue, to="till")
                        return [*map(int, reply.value.split())]

        pids = await running.workers()
        _, holder = await book()
        assert [await book() for _ in range(4)] == [[fares, holder] for fares in range(2, 6)]
        assert holder in pids.values()
        os.kill(holder, signal.SIGKILL)
        fares, successor = await book()
        assert (fares, successor != holder) == (6, True)


async def enroll(world, folder, node, *words):
    where = (str(folder / f"{node}.id"), "--realm-dir", str(world.realm.folder))
    enrolled = await agentbus("identity", "enroll", *where, "--node", node, *words)
    assert enrolled.status == 0, enrolled.err


@pytest.mark.extended
async def test_heal_with_identities_convicts_and_restarts_a_liar(world, cabs):
    await enroll(world, cabs, "cheat", "--agent", "cab", "--heal")
    await enroll(world, cabs, "north", "--agent", "witness", "--heal")
    await enroll(world, cabs, "south", "--agent", "other", "--heal")
    await enroll(world, cabs, "admin", "--role", "operator")
    heal = ("--heal-with", "cabs:HEALING", "--identity")
    nodes = ["cheat", "north", "south--worker1", "south--worker2"]
    membership = Membership()
    async with (
        world.enroller(),
        world.node("guest", {"membership": membership}) as guest,
        command("cabs:Cab", *heal, "cheat.id", cwd=cabs) as cheat,
        command("cabs:Witness", *heal, "north.id", cwd=cabs) as north,
        command("other=cabs:Witness", "--workers", "2", *heal, "south.id", cwd=cabs) as south,
    ):
        await until(lambda: [*guest.peers.nodes()] == nodes, within_s=WAIT_S)
        async with asyncio.timeout(WAIT_S):
            while not cheat.logged("worker restarts"):  # An accusation is dropped until the witnesses know the cab.
                await guest.request(StringValue(value="cab"), StringValue, to="witness", timeout_s=WAIT_S)
                await asyncio.sleep(0.1)
        await cheat.workers(2)
        stored = await agentbus("heal", "log", "--json", "--identity", str(cabs / "admin.id"))
    assert {(entry["node"], entry["action"]) for entry in stored.objects} >= {
        ("cheat", "quarantine"),
        ("cheat", "restart"),
    }, stored.err
    assert {entry["by"] for entry in stored.objects} >= set(nodes[1:])
    assert "violation" not in "".join((world.log, *cheat.lines, *north.lines, *south.lines)).lower()


def test_node_with_healing_refuses_an_identity_without_the_names_of_the_services(world):
    with pytest.raises(Unauthorized, match=r"self-healing needs: detection, healer\. .* add --heal"):
        Node(identity=world.identity("north", names=("cab", "membership")), healing=True)
    Node(identity=world.identity("south", names=("*",)), healing=True)


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("--hang-timeout", "5"), "no effect without --heal"),
        (("--heal", "--hang-timeout", "0"), "not a time above 0"),
        (("--heal-with", "cabs"), "must have the form MODULE:SETTINGS"),
        (("--heal-with", ""), "must have the form MODULE:SETTINGS"),
        (("--heal", "--workers", "2", "--url", "memory://"), "cannot share a memory:// broker"),
    ],
)
async def test_wrong_use_of_heal_is_a_usage_error(cabs, words, text):
    ended = await agentbus("run", "cabs:Cab", *words, cwd=cabs)
    assert (ended.status, text in ended.err) == (2, True), ended.err


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ("no_such_settings:HEALING", "no module 'no_such_settings'"),
        ("agentbus.healing:HEALING", "has no 'HEALING'. Its Healing objects are: none"),
        ("agentbus.healing:Healing", "the value is the class Healing. Pass the name of an instance"),
        ("agentbus:__version__", "the value is of type str"),
    ],
)
def test_heal_with_refuses_anything_but_a_healing_object(settings, text, monkeypatch):
    monkeypatch.syspath_prepend(os.getcwd())  # The command changes the search path, which is then restored.
    _, arguments = parse(["run", "cabs:Cab", "--heal-with", settings])
    with pytest.raises(UsageError, match=f"^--heal-with {settings}: .*{text}"):
        _healing_of(arguments)


@pytest.mark.parametrize(
    ("name", "kind", "text"),
    [
        ("members", Membership, r"--heal already hosts .* Remove agent 'members' \(Membership\)"),
        ("healer", Healer, "--heal already hosts"),
        ("healer", Agent, r"agent 'healer' \(Agent\) has a name that --heal reserves"),
    ],
)
def test_heal_refuses_agents_that_collide_with_its_services(name, kind, text):
    with pytest.raises(UsageError, match=text):
        check_agents(Namespace(heal=True, workers=None), {name: kind})


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("agent", ["Depot", "OnlyDepot"])
async def test_heal_tolerates_a_blocking_start_in_a_running_worker(cabs, agent):
    async with command(f"cabs:{agent}", "--heal", "--hang-timeout", "1", "--url", "memory://", cwd=cabs) as running:
        await running.workers(1)
        (cabs / "slow-start").touch()
        (cabs / "fail").touch()
        await until(lambda: not (cabs / "slow-start").exists(), within_s=WAIT_S)
        (cabs / "hang").touch()
        (killed,) = await running.expect(KILLED)
    assert "in drive" in killed["stack"]
