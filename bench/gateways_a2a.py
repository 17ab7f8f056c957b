"""``python -m bench.gateways_a2a``: the servers' CPU time per chunk of an A2A reply, compared with the A2A SDK.

The gateway and the agent are two processes, and the agent runs a durable turn with a session and a scripted model.
The reference is one process with the SDK's `DefaultRequestHandler`. The times are read from /proc, so it needs Linux.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any
from uuid import uuid4

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Model, Part
from agentbus.gateways import Gateway

# isort: split
# The import above switches off the tracing of the SDK, on both sides of the comparison.

import httpx
from a2a import types as a2a
from a2a.client import Client, ClientConfig, create_client
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from starlette.applications import Starlette

from agentbus._web import WebServer

from ._harness.broker import nats_server

PARTS, ANSWERS, ROUNDS, BAR = 500, 6, 3, 1.0


def words(question: str) -> list[str]:
    return [f"w{number} " for number in range(int(question) if question.isdecimal() else 1)]


async def scripted(messages: list[dict[str, Any]], tools: object) -> AsyncIterator[str]:
    for word in words(messages[-1]["content"]):
        yield word


class Talker(Agent):
    """Says as many words as it is asked for."""

    model = Model(scripted)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text):
                yield part


class SdkTalker(AgentExecutor):
    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        task = a2a.Task(id=context.task_id, context_id=context.context_id, status={"state": "TASK_STATE_WORKING"})
        await event_queue.enqueue_event(task)
        updater = TaskUpdater(event_queue, task.id, task.context_id)
        for number, word in enumerate(words(context.get_user_input())):
            await updater.add_artifact([a2a.Part(text=word)], artifact_id="answer", append=number > 0)
        await updater.complete()

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()


async def serve(role: str, url: str) -> None:
    """Run one of the servers, and print its address."""
    if role == "sdk":
        app = Starlette()
        server = WebServer(app)
        await server.start()
        card = a2a.AgentCard(name="talker", description="Talks.", version="1.0.0", capabilities={"streaming": True})
        card.default_input_modes.append("text/plain")
        card.default_output_modes.append("text/plain")
        card.skills.add(id="chat", name="chat", description="Talks.", tags=["chat"])
        card.supported_interfaces.add(url=f"{server.url}/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
        handler = DefaultRequestHandler(SdkTalker(), InMemoryTaskStore(), card)
        app.routes.extend([*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/rpc")])
        print(server.url, flush=True)
        await asyncio.Event().wait()
    gateway = Gateway(["talker"], port=0)
    async with Node(url, agents=[gateway if role == "gateway" else Talker()]) as node:
        print(f"{gateway.url}/a2a/talker", flush=True)
        await node.run()


@asynccontextmanager
async def started(role: str, url: str) -> AsyncGenerator[tuple[int, str]]:
    command = (sys.executable, "-m", "bench.gateways_a2a", role, url)
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        assert process.stdout is not None
        yield process.pid, (await process.stdout.readline()).decode().strip()
    finally:
        process.terminate()
        await process.wait()


def cpu_s(pids: Sequence[int]) -> float:
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


async def cpu_for_a_part_us(client: Client, pids: Sequence[int]) -> float:
    before = cpu_s(pids)
    for _ in range(ANSWERS):
        message = a2a.Message(message_id=uuid4().hex, role="ROLE_USER", parts=[a2a.Part(text=str(PARTS))])
        events = [event async for event in client.send_message(a2a.SendMessageRequest(message=message))]
        assert sum(event.HasField("artifact_update") for event in events) == PARTS
    return (cpu_s(pids) - before) / ANSWERS / PARTS * 1e6


async def main() -> int:
    async with (
        nats_server() as url,
        started("agent", url) as (agent, _),
        started("gateway", url) as (gateway, ours),
        started("sdk", url) as (sdk, theirs),
        httpx.AsyncClient(timeout=60) as http,
    ):
        config = ClientConfig(httpx_client=http)
        sides = [(await create_client(ours, config), [agent, gateway]), (await create_client(theirs, config), [sdk])]
        rounds = [[await cpu_for_a_part_us(*side) for side in sides] for _ in range(1 + ROUNDS)][1:]
    measured, reference = (median(side) for side in zip(*rounds, strict=True))
    print(
        f"A2A, durable, CPU time for each of {PARTS} chunks: {measured:.0f} us; the SDK alone: {reference:.0f} us; "
        f"ratio {measured / reference:.2f}x (bar: <= {BAR:g}x)"
    )
    return int(measured / reference > BAR)


if __name__ == "__main__":
    sys.exit(asyncio.run(serve(*sys.argv[1:]) if sys.argv[1:] else main()))
