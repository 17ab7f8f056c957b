"""The cost of durable turns that wait for approval, and the rate at which they continue after ``kill -9``.

One process hosts an assistant with a scripted model, and the approval desk. It uses one server with identities. The
customers and the approver are in this process. Run ``python -m bench.waiting_turns``.

With ``--sleeping``, the turns wait in `ctx.sleep` instead. The log delivers each parked turn once an hour, so the
benchmark also triggers a sample of these deliveries, and reports their share of a core.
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
from typing import Any

from agentbus import Agent, Context, Message, Node, rpc
from agentbus._turns._codec import WaitingTurn
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._parked_turns import REDELIVERY_S
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.observability._process_usage import process_usage
from agentbus.security import Identity, KeyPair, approvals
from agentbus.transports._interface import Redelivering
from bench._harness.processes import Child, child
from bench.child import Channel
from harness.realm_servers import World

Listed = tuple[approvals.WaitingReply, approvals.WaitingCall]

DEADLINE_S = 3600
AT_ONCE = 16
GREETINGS = 100
WAIT_S = 5 * 86_400
SHORT_WAIT_S = 70
"""The sleep of the turns that become due after the kill. It is long enough to park them."""


class DelayedRefund(Message, package="waiting"):
    order: str
    delay_s: float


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
        self.late_s = 0.0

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

    @rpc(DelayedRefund, Part, durable=True)
    async def refund_later(self, refund: DelayedRefund, ctx: Context) -> AsyncIterator[Part]:
        began_s = await ctx.step("note the time", ctx.clock)
        yield Part(text="Accepted.")
        await ctx.sleep(refund.delay_s)
        self.late_s = max(self.late_s, ctx.clock() - began_s - refund.delay_s)
        await ctx.step("refund", self.refunded.append, refund.order)


async def host(channel: Channel, identity: str, approver: str, turns: int) -> dict[str, Any]:
    """Run the agents, and report the process's usage on request."""
    assistant = Assistant()
    desk = approvals.Approvals([approver], config=approvals.ApprovalsConfig(wait_s=WAIT_S, stored=turns))
    async with Node(identity=Identity.load(identity), agents=[assistant, desk]):
        channel.ready()
        while True:
            await channel.told(timeout_s=DEADLINE_S)
            now = process_usage()
            results = {"refunded": assistant.refunded, "late_s": assistant.late_s}
            channel.tell("usage", used_s=now.cpu_s, megabytes=now.memory_bytes / 1e6, **results)


async def usage(process: Child) -> dict[str, Any]:
    process.tell()
    return await process.expect("usage")


async def for_each[T](items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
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


async def parked_addresses(node: Node, count: int) -> set[str]:
    """Wait until this many turns are parked, and return the addresses of their latest deliveries."""
    bucket = await node.bus.shared(JournalStore).bucket()
    while True:
        waits = [WaitingTurn.FromString(entry.value) for entry in await bucket.entries("assistant.parked.*")]
        if len(addresses := {wait.address for wait in waits if wait.address}) >= count:
            return addresses
        await asyncio.sleep(1.0)


async def hourly_percent(node: Node, process: Child, turns: int, count: int) -> float:
    """Deliver `count` parked turns early, and return the CPU use of delivering all turns once an hour."""
    sample = sorted(await parked_addresses(node, turns))[:count]
    before = await usage(process)
    assert isinstance(node.bus.transport, Redelivering)
    for address in sample:
        node.bus.transport.redeliver(address)
        await asyncio.sleep(0.02)  # Deliveries in a burst would cost less.
    while not (await parked_addresses(node, turns)).isdisjoint(sample):  # noqa: ASYNC110 - another process
        await asyncio.sleep(1.0)
    each_s = ((await usage(process))["used_s"] - before["used_s"]) / len(sample)
    return round(100 * each_s * turns / REDELIVERY_S, 2)


async def due_refunds(process: Child, count: int) -> dict[str, float]:
    """Wait until the short sleeps have ended."""
    while len(set((after := await usage(process))["refunded"])) < count:  # noqa: ASYNC110 - another process
        await asyncio.sleep(1.0)
    return {"due": count, "refunds": len(after["refunded"]), "longest_delay_s": round(after["late_s"], 1)}


async def measure(
    folder: Path, turns: int, approved: int, connected: int, rest_s: float, sleeping: bool
) -> dict[str, Any]:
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

    async def schedule(order: int) -> None:
        refund = DelayedRefund(order=str(order), delay_s=WAIT_S if order < turns else SHORT_WAIT_S)
        async with AsyncExitStack() as own:
            reply = node.stream(refund, Part, to="assistant")
            await anext(await (stack if order < connected else own).enter_async_context(reply))

    async with AsyncExitStack() as stack:
        world.start()
        stack.callback(world.stop)
        await stack.enter_async_context(world.enroller())
        node = await stack.enter_async_context(world.node("customers", valid_s=86_400))
        first = await start("first")
        usual = await at_rest(node, first, rest_s)
        if sleeping:
            await for_each(range(turns), schedule)
            waiting = {"parked": len(await parked_addresses(node, turns)), **await at_rest(node, first, rest_s)}
            waiting["hourly_cpu_percent"] = await hourly_percent(node, first, turns, approved)
            await for_each(range(turns, turns + approved), schedule)
            await parked_addresses(node, turns + approved)
            await first.kill()
            resumed = await due_refunds(await start("second"), approved)
            return {"usual": usual, "waiting": waiting, "after_kill": resumed}
        await for_each(range(turns), ask)
        waiting = {"listed": len(await all_calls(node)), **await at_rest(node, first, rest_s)}
        await first.kill()
        resumed = await resume(node, await start("second"), approver, turns, min(approved, turns))
    return {"usual": usual, "waiting": waiting, "after_kill": resumed}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=10_000, help="turns that wait")
    parser.add_argument("--approved", type=int, default=500, help="turns that continue after the kill")
    parser.add_argument("--sleeping", action="store_true", help="let the turns sleep instead of waiting for approval")
    parser.add_argument("--connected", type=int, default=0, help="customers who stay connected")
    parser.add_argument("--rest-s", type=float, default=30.0, help="seconds over which the CPU time is measured")
    with tempfile.TemporaryDirectory(prefix="bench-waiting-") as folder:
        print(json.dumps(asyncio.run(measure(Path(folder), **vars(parser.parse_args()))), indent=2))


if __name__ == "__main__":
    main()
