"""1,000 calls at once from ten processes on a real nats-server, against a budget for 100; also when one is killed."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.conversations.budgets import Budget
from harness.nats_server import NatsServer
from tests.cli.commands import agentbus

from .world import Spender, spend

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    running = NatsServer(tmp_path_factory.mktemp("nats"))
    running.start()
    yield running
    running.stop(kill=True)


def calls_made(server: NatsServer, realm: str, folder: Path, *words: str) -> int:
    """How many calls the ten processes make."""
    made = folder / "made"
    module = "tests.conversations.budgets.spending"
    subprocess.run([sys.executable, "-m", module, server.url, realm, str(made), *words], check=True)
    return len(made.read_bytes())


async def test_exactly_as_many_calls_are_made_as_the_budget_has(server: NatsServer, tmp_path: Path) -> None:
    assert calls_made(server, "whole", tmp_path) == 100
    shown = await agentbus("budget", "ls", "b", "--url", server.url, "--realm", "whole")
    head, row = (line.split() for line in shown.out.splitlines())
    assert head == ["BUDGET", "OWNER", "PER", "FOR", "LIMIT", "SPENT", "RESERVED", "UNIT", "BY"]
    assert row == ["b", "spender", "agent", "-", "100", "100", "0", "calls", "-"]


@pytest.mark.extended
async def test_a_reservation_explains_each_call_that_a_kill_has_prevented(server: NatsServer, tmp_path: Path) -> None:
    made = calls_made(server, "killed", tmp_path, "kill")
    (told,) = (await agentbus("budget", "ls", "--json", "--url", server.url, "--realm", "killed")).objects
    spent, reserved = int(told["spent"]), int(told["reserved"])
    assert spent + reserved == 100
    assert told["by"] == ({"n0": str(reserved)} if reserved else {})
    assert spent <= made <= 100


async def test_what_an_ended_node_has_reserved_can_be_freed(server: NatsServer) -> None:
    where, killed, alive = ("--url", server.url, "--realm", "freed"), Spender(), Spender()
    budget, begun = Budget("b", cents=1), asyncio.Event()
    node = Node(server.url, realm="freed", name="a", agents=[killed])
    async with Node(server.url, realm="freed", name="b", agents=[alive]), asyncio.TaskGroup() as calls:
        await node.start()
        going = calls.create_task(spend(killed.ctx, budget, 500_000, takes_s=3600.0, making=begun.set))
        await begun.wait()
        begun.clear()
        also_going = calls.create_task(spend(alive.ctx, budget, 250_000, takes_s=3600.0, making=begun.set))
        await begun.wait()
        await node.abort()
        shown = await agentbus("budget", "ls", "b", *where)
        assert shown.out.splitlines()[1].endswith(" 1      0      0.75  cents  a, b")
        assert (await agentbus("budget", "free", "b", *where)).out == "0.5 cents of node a freed, for spender\n"
        assert "no ended process" in (await agentbus("budget", "free", "b", *where)).err
        (told,) = (await agentbus("budget", "ls", "--json", *where)).objects
        assert (told["reserved"], told["by"]) == ("0.25", {"b": "0.25"})
        going.cancel()
        also_going.cancel()
