"""The cost of durable turns that wait for approval, and the rate at which they continue after ``kill -9``.

One process hosts an assistant with a scripted model, and the approval desk. It uses one server with identities. The
customers and the approver are in this process. Run ``python -m bench.waiting_turns``.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, TypeVar

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.observability._process_usage import process_usage
from agentbus.security import Identity, KeyPair, approvals
from bench._harness.processes import Child, child
from bench._harness.realm_servers import World
from bench.child import Channel

T = TypeVar("T")
Listed = tuple[approvals.WaitingReply, approvals.WaitingCall]

DEADLINE_S = 3600
AT_ONCE = 16
GREETINGS = 100


async def scripted(messages: list[Any], _tools: list[Any]) -> AsyncIterator[Any]:
    last = messages[-1]
    if last["role"] == "user" and last["content"].isdigit():
        yield {"name": "refund", "arguments": {"order": last["content"]}}
    else:
        yield "Done."


class Assistant(Agent):
    model = Model(scripted)

    def __init__(self) -> None:
        self.refunded: list[str] = []

    @tool(approval="refunds")
    async def refund(self, order: str) -> str:
        """Refunds an order."""
        self.refunded.append(order)
        return "refunded"

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.refund]):
                yield part


async def host(channel: Channel, identity: str, approver: str, turns: int) -> dict[str, Any]:
    """Run the agents, and report the process's usage on request."""
    assistant = Assistant()
    desk = approvals.Approvals([approver], config=approvals.ApprovalsConfig(wait_s=5 * 86_400, stored=turns))
    async with Node(identity=Identity.load(identity), agents=[assistant, desk]):
        channel.ready()
        while True:
            await channel.told(timeout_s=DEADLINE_S)
            now = process_usage()
            channel.tell("usage", used_s=now.cpu_s, megabytes=now.memory_bytes / 1e6, refunded=assistant.refunded)


async def usage(process: Child) -> dict[str, Any]:
    process.tell()
    return await process.expect("usage")


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    await asyncio.gather(*(worker() for _ in range(AT_ONCE)))


async def at_rest(node: Node, process: Child, rest_s: float) -> dict[str, float]:
    """Measure the median time of another customer's answer, and then the idle process."""
    durations: list[float] = []
    for _ in range(GREETINGS):
        began_s = time.monotonic()
        async with node.stream(Ask(text="Hello.", session=f"guest {began_s}"), Part, to="assistant") as parts:
            assert "".join([part.text async for part in parts]) == "Done."
        durations.append(time.monotonic() - began_s)
    before = await usage(process)
    await asyncio.sleep(rest_s)
    after = await usage(process)
    return {
        "answer_ms": round(1000 * statistics.median(durations), 1),
        "cpu_percent": round(100 * (after["used_s"] - before["used_s"]) / rest_s, 2),
        "megabytes": round(after["megabytes"]),
    }


async def all_calls(node: Node) -> list[Listed]:
    found: list[Listed] = []
    request = approvals.WaitingRequest()
    while True:
        page = await node.request(request, approvals.WaitingReply, timeout_s=60)
        found += [(page, call) for call in page.calls]
        if not page.more:
            return found
        request.after[page.node] = page.cursor


async def resume(node: Node, process: Child, approver: KeyPair, turns: int, count: int) -> dict[str, float]:
    """Wait until a new process lists all calls, and measure from the first answer to the last refund."""

    async def approve(listed: Listed) -> None:
        digest = hashlib.sha256(listed[1].payload).digest()
        answer = approvals.answer_to(
            *listed, approved=True, reason="", at_us=node.bus.clock_us(), payload_sha256=digest
        )
        request = approvals.AnswerRequest(signed=approvals.signed_answer(answer, approver), key=approver.key)
        reply = await node.request(request, approvals.AnswerReply, timeout_s=60)
        assert not reply.error, reply.text

    started_s = time.monotonic()
    while len(calls := await all_calls(node)) < turns:  # noqa: ASYNC110 - another process
        await asyncio.sleep(1.0)
    before = await usage(process)
    listed_s = time.monotonic()
    await for_each(calls[-count:], approve)
    while len(set((after := await usage(process))["refunded"])) < count:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return {
        "all_listed_after_s": round(listed_s - started_s, 1),
        "approvals": count,
        "refunds": len(after["refunded"]),
        "per_s": round(count / (time.monotonic() - listed_s), 1),
        "cpu_ms_each": round(1000 * (after["used_s"] - before["used_s"]) / count, 1),
    }


async def measure(folder: Path, turns: int, approved: int, connected: int, rest_s: float) -> dict[str, Any]:
    """Return the figures. `connected` is the number of customers who do not disconnect while they wait."""
    world = World(folder)
    approver = KeyPair.create()

    async def start(name: str) -> Child:
        world.credentials(name, valid_s=86_400).save(folder / name)
        options = {"identity": str(folder / name), "approver": approver.public, "turns": turns}
        process = await stack.enter_async_context(child("bench.waiting_turns:host", options, deadline_s=DEADLINE_S))
        stack.push_async_callback(process.kill)
        await process.expect("ready")
        return process

    async def ask(order: int) -> None:
        async with AsyncExitStack() as own:
            reply = node.stream(Ask(text=str(order), session=f"customer {order}"), Part, to="assistant")
            async for part in await (stack if order < connected else own).enter_async_context(reply):
                if part.waits_for:
                    return

    async with AsyncExitStack() as stack:
        world.start()
        stack.callback(world.stop)
        await stack.enter_async_context(world.enroller())
        node = await stack.enter_async_context(world.node("customers", valid_s=86_400))
        first = await start("first")
        usual = await at_rest(node, first, rest_s)
        await for_each(range(turns), ask)
        waiting = {"listed": len(await all_calls(node)), **await at_rest(node, first, rest_s)}
        await first.kill()
        resumed = await resume(node, await start("second"), approver, turns, min(approved, turns))
    return {"usual": usual, "waiting": waiting, "after_kill": resumed}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=10_000, help="turns that wait")
    parser.add_argument("--approved", type=int, default=500, help="approvals after the kill")
    parser.add_argument("--connected", type=int, default=0, help="customers who stay connected")
    parser.add_argument("--rest-s", type=float, default=30.0, help="seconds over which the CPU time is measured")
    with tempfile.TemporaryDirectory(prefix="bench-waiting-") as folder:
        print(json.dumps(asyncio.run(measure(Path(folder), **vars(parser.parse_args()))), indent=2))


if __name__ == "__main__":
    main()
