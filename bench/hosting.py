"""Hosted agents: the delay of the first token, a budget across ten processes, and runs that survive ``kill -9``.

Run ``python -m bench.hosting``. The broker is a real nats-server, and the model is the scripted server.

Each timed turn uses a new session, a budget and a tool of another agent. Ten processes that share a budget of 100 calls
must make exactly 100 calls. If a process is killed during the second model call of a durable turn, another process must
finish the turn without repeating a finished call. With each framework, a run that waits for an approval must resume
after all processes have been killed, and run its tool once.
"""

from __future__ import annotations

import asyncio
import hashlib
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Any

from openai import AsyncOpenAI

from agentbus import Agent, Node
from agentbus.collector import short_pauses
from agentbus.conversations import Ask, Budget, Hosted, Part, ScriptedServer, langchain_tools, tool
from agentbus.errors import BudgetExceeded
from agentbus.security import KeyPair, approvals

from ._harness.broker import broker, nats_server
from ._harness.processes import child
from .child import Channel

FRAMEWORKS = ("pydantic-ai", "openai-agents", "langgraph")
ROUNDS = 35
PROCESSES = 10


class Shop(Agent):
    def __init__(self) -> None:
        self.orders = 0

    @tool
    async def order(self) -> str:
        """Orders."""
        self.orders += 1
        return "ordered"


def agent_of(framework: str, url: str, tools: Any = (), *, pauses: bool = False) -> Any:
    """Build an agent, and import only its framework. With `pauses`, the framework asks before each tool call."""
    client = AsyncOpenAI(base_url=url, api_key="none")
    if framework == "pydantic-ai":
        provider = import_module("pydantic_ai.providers.openai").OpenAIProvider(openai_client=client)
        model = import_module("pydantic_ai.models.openai").OpenAIChatModel("any", provider=provider)
        sdk = import_module("pydantic_ai")
        own = [sdk.Tool(each, requires_approval=pauses) for each in tools]
        return sdk.Agent(model, tools=own, output_type=[str, sdk.DeferredToolRequests] if pauses else str)
    if framework == "openai-agents":
        sdk = import_module("agents")
        sdk.set_tracing_disabled(True)
        model = sdk.OpenAIChatCompletionsModel("any", client)
        return sdk.Agent(
            name="any", model=model, tools=[sdk.function_tool(each, needs_approval=pauses) for each in tools]
        )
    model = import_module("langchain_openai").ChatOpenAI(model="any", base_url=url, api_key="none")
    asking = import_module("langchain.agents.middleware").HumanInTheLoopMiddleware({"order": True})
    return import_module("langchain.agents").create_agent(model, tools, middleware=[asking] * pauses)


async def alone(framework: str, agent: Any) -> AsyncIterator[object]:
    """Yield something true for each token of a run without agentbus."""
    if framework == "pydantic-ai":
        async with agent.run_stream("hi") as run:
            async for text in run.stream_text(delta=True, debounce_by=None):
                yield text
    elif framework == "openai-agents":
        async for event in import_module("agents").Runner.run_streamed(agent, "hi").stream_events():
            yield event.type == "raw_response_event" and event.data.type == "response.output_text.delta"
    else:
        async for message, _ in agent.astream({"messages": [("user", "hi")]}, stream_mode="messages"):
            yield message.content


async def hosted(node: Node, to: str, text: str = "hi", session: str = "") -> AsyncIterator[str]:
    async with node.stream(Ask(text=text, session=session), Part, to=to, timeout_s=100) as parts:
        async for part in parts:
            yield part.text


async def first_ms(tokens: AsyncIterator[object]) -> tuple[float, float]:
    """Return the wall time and this process's CPU time until the first token. Other programs distort only the first."""
    start = time.perf_counter(), time.process_time()
    times = [(time.perf_counter(), time.process_time()) async for token in tokens if token]
    return (times[0][0] - start[0]) * 1000, (times[0][1] - start[1]) * 1000


async def first_token(bus: str) -> None:
    async with ScriptedServer(pause_s=0.005) as server, Node(bus, agents=[Shop()]) as node, Node(bus) as caller:
        for framework in FRAMEWORKS:
            plain, is_graph = agent_of(framework, server.url, [Shop().order]), framework == "langgraph"
            agent = agent_of(framework, server.url, await langchain_tools("shop", node=node) if is_graph else ())
            budget = Budget("own", calls=100_000)
            await node.add(Hosted(agent, name=framework, tools=[] if is_graph else ["shop"], budget=budget))
            pairs = [
                (await first_ms(alone(framework, plain)), await first_ms(hosted(caller, framework, session=str(n))))
                for n in range(ROUNDS)
            ]
            for clock, name in enumerate(("wall time", "CPU time")):
                without = median(a[clock] for a, _ in pairs[5:])
                added = median(b[clock] - a[clock] for a, b in pairs[5:])
                print(f"first token, {framework}, {name}: {without:.1f} ms alone, {added:.1f} ms added (bar: 50)")


async def host(channel: Channel, bus: str, url: str, framework: str, name: str, durable: bool) -> dict[str, Any]:
    """Host one agent until the parent writes a line."""
    # The first call of a framework imports modules. On a busy machine, that blocks the node's heartbeats for too long.
    async with ScriptedServer() as rehearsal:
        await first_ms(alone(framework, agent_of(framework, rehearsal.url)))
    budget = None if durable else Budget("shared", calls=100, per="team")
    agent = Hosted(agent_of(framework, url), name=name, budget=budget, durable=durable, tools=["shop"] * durable)
    async with Node(bus, agents=[agent]):
        with short_pauses():  # as in `agentbus run`; a full collection of a framework's objects delays heartbeats too
            channel.ready()
            await channel.told(timeout_s=300)
    return {}


async def started(stack: AsyncExitStack, **options: Any) -> Any:
    process = await stack.enter_async_context(child("bench.hosting:host", options, deadline_s=300))
    stack.push_async_callback(process.kill)
    await process.expect("ready")
    return process


async def shared_budget(bus: str) -> None:
    async def spend(node: Node, name: str) -> int:
        for answered in range(101):
            try:
                await first_ms(hosted(node, name))
            except BudgetExceeded:
                return answered
        return 101

    names = [f"worker-{number}" for number in range(PROCESSES)]
    async with ScriptedServer() as server, Node(bus) as node, AsyncExitStack() as stack:
        options = {"bus": bus, "url": server.url, "durable": False}
        await asyncio.gather(
            *(started(stack, **options, framework=FRAMEWORKS[n % 3], name=names[n]) for n in range(10))
        )
        answers = sum(await asyncio.gather(*(spend(node, name) for name in names)))
        print(f"budget of 100 calls, {PROCESSES} processes: {len(server.requests)} calls, {answers} answers (bar: 100)")


async def killed(bus: str) -> None:
    reached, shop = asyncio.Event(), Shop()

    async def script(messages: list[Any], tools: object) -> object:
        if messages[-1]["role"] != "tool":
            return ["Ordering. ", {"name": "order", "arguments": "{}"}]
        if not reached.is_set():
            reached.set()
            await asyncio.Event().wait()
        return "Done."

    async def answer(node: Node) -> str:
        return "".join([text async for text in hosted(node, "durable", session="anna")])

    async with (
        ScriptedServer(script, strict=True) as server,
        Node(bus, agents=[shop]) as node,
        AsyncExitStack() as stack,
    ):
        options = {"bus": bus, "url": server.url, "durable": True, "framework": "pydantic-ai", "name": "durable"}
        first = await started(stack, **options)
        turn = asyncio.create_task(answer(node))
        await reached.wait()
        await first.kill()
        await started(stack, **options)
        text, repeated = await turn, shop.orders - 1 + len(server.requests) - 3
        print(f"kill -9 in the second model call: answer {text!r}, {repeated} finished calls repeated (bar: 0)")


async def pausing(channel: Channel, bus: str, url: str, framework: str, approver: str, orders: str) -> dict[str, Any]:
    """Host an agent whose tool needs an approval, ask it one question, and report the pause or the answer."""

    def order() -> str:
        """Orders."""
        with Path(orders).open("a") as file:
            file.write("x")
        return "ordered"

    async with ScriptedServer() as rehearsal:  # see `host`
        await first_ms(alone(framework, agent_of(framework, rehearsal.url)))
    agent = Hosted(agent_of(framework, url, [order], pauses=True), name="buyer", approval="spending")
    async with Node(bus, name="shop", agents=[approvals.Approvals([approver]), agent]) as node:
        text = ""
        async with node.stream(Ask(text="order {}", session="anna"), Part, to="buyer", timeout_s=200) as parts:
            async for part in parts:
                text += part.text
                if part.waits_for:
                    await asyncio.sleep(1)  # the desk stores the question just after it has announced it
                    channel.tell("paused")
        channel.tell("answered", text=text)
    return {}


async def approve(bus: str, key: KeyPair) -> None:
    """Start a desk without the agent, and sign the question that it has restored."""
    async with Node(bus, name="shop", agents=[approvals.Approvals([key.public])]) as node, asyncio.timeout(60):
        while not (desk := await node.request(approvals.WaitingRequest(), approvals.WaitingReply)).calls:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        digest, now_us = hashlib.sha256(desk.calls[0].payload).digest(), time.time_ns() // 1000
        answer = approvals.answer_to(desk, desk.calls[0], approved=True, reason="", at_us=now_us, payload_sha256=digest)
        signed = approvals.AnswerRequest(signed=approvals.signed_answer(answer, key), key=key.key)
        await node.request(signed, approvals.AnswerReply)


async def paused() -> None:
    for framework in FRAMEWORKS:
        async with broker() as running, ScriptedServer(strict=True) as server, AsyncExitStack() as stack:
            key, orders = KeyPair.create(), Path(stack.enter_context(tempfile.TemporaryDirectory()), "orders")
            options = {"bus": running.url, "url": server.url, "framework": framework}
            options |= {"approver": key.public, "orders": str(orders)}
            async with child("bench.hosting:pausing", options, deadline_s=300) as first:
                await first.expect("paused")
                await first.kill()
                await running.stop(kill=True)
            await running.start()
            await approve(running.url, key)
            async with child("bench.hosting:pausing", options, deadline_s=300) as second:
                text = (await second.expect("answered"))["text"]
                await second.kill()
            calls = len(await asyncio.to_thread(orders.read_text))
            print(
                f"pause, kill -9 of all processes, approval, new process, {framework}: answer {text!r}, "
                f"{calls} tool calls (bar: 1), {len(server.requests)} model calls (bar: 2)"
            )


async def main(names: list[str]) -> None:
    for part in (first_token, shared_budget, killed):
        if not names or part.__name__ in names:
            async with nats_server() as bus:
                await part(bus)
    if not names or "paused" in names:
        await paused()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
