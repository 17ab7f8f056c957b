"""A durable turn waits for its approval through an upgrade from f4ffef15, and through a rollback: ``make released``."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import agentbus
from agentbus import Node
from agentbus.conversations import Part
from bench._harness.machine_fleet import eventually
from bench._harness.nats_server import NatsServer
from tests.security.approvals.refunds import leave_waiting, outcome
from tests.security.approvals.world import ANNA, say, waiting

SOURCES = {"old": Path(os.environ["AGENTBUS_RELEASED"], "f4ffef15"), "new": Path(agentbus.__file__).parents[1]}
PROGRAM = """
import asyncio, sys
from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.security.approvals import Approvals

async def scripted(messages, tools):
    yield messages[-1]["content"] if messages[-1]["role"] == "tool" else {"name": "refund", "arguments": {}}

class Assistant(Agent):
    model = Model(scripted)

    @tool(approval="refunds")
    async def refund(self) -> str:
        "Refunds the order."
        return "done"

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.refund]):
                yield part

async def main(url, approver):
    async with Node(url, name="shop", agents=[Approvals([approver]), Assistant()]):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*sys.argv[1:]))
"""


@asynccontextmanager
async def shop(version, folder, url):
    pipe = asyncio.subprocess.PIPE
    environment = {**os.environ, "PYTHONPATH": str(SOURCES[version])}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PROGRAM, url, ANNA.public, cwd=folder, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        await process.stdout.readuntil(b"ready\n")
        yield
    finally:
        process.stdin.close()
        await process.wait()


@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")])
async def test_waiting_call_is_listed_once_after_a_change_of_version(tmp_path, first, second):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url) as node:
            async with shop(first, tmp_path, server.url):
                turn = await leave_waiting(node)
                ((_, asked),) = await waiting(node, desks=1)
            async with shop(second, tmp_path, server.url):
                await eventually(
                    lambda: node.turn_state(turn, Part), lambda state: sum(bool(p.waits_for) for p in state.parts) > 1
                )
                (listed,) = await waiting(node, desks=1)
                assert listed[1].id == asked.id
                await say(node, *listed, desks=1)
                assert await outcome(node, turn, 60.0) == "done"
    finally:
        server.kill()
