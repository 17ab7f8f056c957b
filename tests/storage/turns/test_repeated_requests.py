"""Requests with explicit and automatic ids join or reopen durable turns."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest

from agentbus import Agent, AgentBusError, Context, Message, Node, on, rpc
from agentbus._lowlevel import with_request_id
from agentbus.errors import DeadlineExceeded, HandlerFailed, Refused, TurnCancelled
from agentbus.storage import Bucket
from agentbus.testing import Simulation

Work = Callable[[Context], Awaitable[Any]]


class Order(Message, package="repeated"):
    item: str
    amount: int = 0


class Reply(Message, package="repeated"):
    text: str


@dataclass
class Script:
    """Records the steps that have run, and lets the steps in `failing` fail once for each entry."""

    failing: list[str] = field(default_factory=list)
    ran: list[str] = field(default_factory=list)
    keys: list[str] = field(default_factory=list)

    async def step(self, ctx: Context, name: str = "pay", takes_s: float = 0.0) -> int:
        async def run() -> int:
            self.ran.append(name)
            self.keys.append(ctx.idempotency_key)
            await asyncio.sleep(takes_s)
            if name in self.failing:
                self.failing.remove(name)
                raise ConnectionError("down")
            return len(self.ran)

        return await ctx.step(name, run, patience_s=0)


def shop(work: Work) -> Agent:
    class Shop(Agent):
        @rpc(Order, Reply, durable=True, join=lambda parts: parts[-1])
        async def sell(self, order: Order, ctx: Context) -> AsyncIterator[Reply]:
            yield Reply(text=str(await work(ctx)))

    return Shop()


async def order(speaker: Any, amount: int = 0, to: str = "shop", **options: Any) -> str:
    return (await speaker.request(Order(item="boat", amount=amount), Reply, to=to, **options)).text


async def streamed(speaker: Any) -> str:
    async with speaker.stream(Order(item="boat"), Reply, to="shop") as parts:
        return "".join([part.text async for part in parts])


async def handle(sim: Simulation, work: Work, receiver: Agent) -> Node:
    """Let a durable handler do the work, with its retries."""

    class Clerk(Agent):
        @on(Reply, durable="clerk")
        async def take(self, _: Reply, ctx: Context) -> None:
            await work(ctx)

    node = await sim.node("a", agents=[receiver, Clerk()])
    await node.publish(Reply(), durable=True)
    await sim.sleep(90)
    return node


def test_repetitions_share_one_turn_which_any_of_their_ids_finds() -> None:
    async def scenario(sim: Simulation) -> None:
        script = Script()
        nodes = [await sim.node(name, agents=[shop(partial(script.step, takes_s=1))]) for name in "ab"]
        assert await asyncio.gather(*(order(node, id="7") for node in nodes * 3)) == ["1"] * 6
        async with with_request_id(nodes[0], "7", required=True).stream(Order(item="boat"), Reply, to="shop") as parts:
            assert [part.text async for part in parts] == ["1"]
        assert (await nodes[1].turn_state(parts.id, Reply)).status == "completed"
        assert await order(nodes[0], id="8") == "2"

    Simulation().run(scenario)


def test_other_content_is_refused_only_for_an_explicit_id() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[shop(Script().step)])
        await order(node, 1, id="7")
        with pytest.raises(Refused, match="another request"):
            await order(node, 2, id="7")
        assert [await order(with_request_id(node, "8"), amount) for amount in (1, 2, 1)] == ["2", "3", "2"]

    Simulation().run(scenario)


def test_reopened_turn_repeats_only_the_step_that_ended_it_under_the_same_key() -> None:
    script = Script(["first bank", "ship", "ship"])

    async def work(ctx: Context) -> None:
        try:
            await script.step(ctx, "first bank")
        except HandlerFailed:
            await script.step(ctx, "second bank")
        await ctx.step("outer", script.step, ctx, "ship")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[shop(work)])
        for _ in range(2):
            with pytest.raises(HandlerFailed) as raised:
                await order(node, id="7")
            assert raised.value.retryable
        await order(node, id="7")

    Simulation().run(scenario)
    assert script.ran == ["first bank", "second bank", "ship", "ship", "ship"]
    assert len(set(script.keys)) == 3


def test_cancelled_turn_is_not_reopened() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[shop(partial(Script().step, takes_s=3))])
        async with with_request_id(node, "7", required=True).stream(Order(item="boat"), Reply, to="shop") as parts:
            await sim.sleep(1)
            await node.cancel(parts.id)
        with pytest.raises(TurnCancelled):
            await order(node, id="7")

    Simulation().run(scenario)


def test_results_last_a_day_and_a_later_process_removes_them() -> None:
    async def scenario(sim: Simulation) -> None:
        script = Script()
        node = await sim.node("a", agents=[shop(script.step)])

        async def after(hours: float) -> Node:
            await sim.sleep(1)
            await sim.stop("a")
            await sim.sleep(hours * 3600)
            return await sim.restart("a")

        assert await order(node, id="kept") == "1"
        first = set(await (await Bucket.open(node, "checkpoints")).keys("shop.turns.>"))
        node = await after(23.9)
        assert await order(node, id="kept") == "1"
        node = await after(0.2)
        await sim.sleep(120)
        assert await order(node, id="kept") == "2"
        assert script.keys[0] == script.keys[1]
        assert first
        assert not first & set(await (await Bucket.open(node, "checkpoints")).keys())

    Simulation(limit_s=2 * 86400).run(scenario)


@pytest.mark.parametrize("releases", [False, True])
def test_retried_handler_reopens_a_turn_unless_the_turn_has_undone_its_work(releases: bool) -> None:
    script = Script(["pay"])

    async def work(ctx: Context) -> None:
        await script.step(ctx, "reserve")
        try:
            await script.step(ctx)
        except HandlerFailed:
            if releases:
                await script.step(ctx, "release")
            raise

    Simulation().run(lambda sim: handle(sim, order, shop(work)))
    assert script.ran == ["reserve", "pay", "release" if releases else "pay"]


@pytest.mark.parametrize("takes_s", [6, 30])
def test_retried_handler_gets_the_reply_that_it_has_missed(takes_s: float) -> None:
    seen: list[str] = []

    async def work(ctx: Context) -> None:
        try:
            seen.append(await order(ctx))
        except DeadlineExceeded:
            await asyncio.sleep(3)
            raise

    Simulation().run(lambda sim: handle(sim, work, shop(partial(Script().step, takes_s=takes_s))))
    assert seen == ["1"]


@pytest.mark.parametrize("ask", [order, streamed])
def test_equal_request_is_a_retry_only_after_a_failure(ask: Work) -> None:
    script = Script(["pay"])

    async def work(ctx: Context) -> None:
        for _ in range(3):
            with suppress(AgentBusError):
                await ask(ctx)

    Simulation().run(lambda sim: handle(sim, work, shop(script.step)))
    assert script.keys[0] == script.keys[1] != script.keys[2]


def test_key_of_an_ordinary_handler_follows_the_id_of_its_request() -> None:
    class Shop(Agent):
        @rpc(Order, Reply)
        async def sell(self, _: Order, ctx: Context) -> Reply:
            return Reply(text=ctx.idempotency_key)

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Shop()])
        keys = [await order(each) for each in (node, node, with_request_id(node, "7"), with_request_id(node, "7"))]
        assert len(set(keys)) == 3
        assert keys[2] == keys[3]

    Simulation().run(scenario)
