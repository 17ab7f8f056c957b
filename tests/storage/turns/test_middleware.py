"""Middleware of durable turns through replays. tests/runtime/durable_conformance checks the six common kinds."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, Busy, DeadlineExceeded, HandlerFailed, Message, Refused, on, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import request_retry
from agentbus.conversations import Model, tool
from agentbus.entities import Entity
from agentbus.middleware import deadline, dedupe, limit, retry
from agentbus.security.approvals import Approvals
from tests.entities.journal import simulated
from tests.security.approvals.world import ANNA, say, waiting


class Order(Message, package="tests.turn_middleware"):
    text: str = ""


def around(function):
    """Turn `function(handler, message, ctx)` into a middleware."""
    return lambda handler: lambda message, ctx: function(handler, message, ctx)


def shop(body, *middleware, **options):
    class Shop(Agent):
        @rpc(Order, Order, middleware=middleware, **{"durable": True} | options)
        async def sell(self, order, ctx):
            return Order(text=await body(order, ctx) or "sold")

    return Shop


async def start(sim, kind, **options):
    web = await sim.node("web")
    await sim.node("a", agents={"shop": kind()}, **options)
    return web


async def buy(node, text="", **options):
    return (await node.request(Order(text=text), Order, to="shop", timeout_s=3600, **options)).text


async def failed_turns(node):
    return [turn.failed for turn in await (await TurnFinder.open(node, "*")).failed()]


def charge_and_sleep(charges, seconds=120):
    async def body(order, ctx):
        await ctx.step("charge", lambda: charges.append(order.text))
        await ctx.sleep(seconds)

    return body


@around
async def signing(handler, order, ctx):
    return Order(text=f"{(await handler(order, ctx)).text}, signed")


# -- replays -----------------------------------------------------------------------------------------------------------


@simulated
async def test_takeover_runs_the_middleware_with_the_original_request_and_sender(sim):
    seen = []

    @around
    async def exclaim(handler, order, ctx):
        seen.append((ctx.node, ctx.sender, order.text))
        order.text += "!"
        return await handler(order, ctx)

    async def body(order, ctx):
        await ctx.sleep(5)
        return order.text

    kind = shop(body, signing, exclaim)
    web = await start(sim, kind)
    buying = asyncio.create_task(buy(web, "tea", id="1"))
    await sim.sleep(1)
    await sim.node("b", agents={"shop": kind()})
    sim.crash("a")
    assert await buying == "tea!, signed"
    assert seen == [("a", "web", "tea"), ("a", "web", "tea"), ("b", "web", "tea")]
    assert await buy(web, "tea", id="1") == "tea!, signed"


@pytest.mark.parametrize("way", ["id", "no id", "chosen id"])
@simulated
async def test_messages_and_steps_of_middleware_take_effect_once(sim, way):
    class Fee(Message, package="tests.turn_middleware"):
        account: str

    class Total(Message, package="tests.turn_middleware"):
        fees: int

    class Books(Entity):
        state = Total

        @rpc(Fee, Total, key="account")
        async def book(self, fee, ctx):
            ctx.state.fees += 1
            return ctx.state

        @on(Fee, key="account")
        async def note(self, fee, ctx):
            ctx.state.fees += 100

    keys = set()

    @around
    async def billing(handler, order, ctx):
        await ctx.request(Fee(account="web"), Total, to="books")
        await ctx.publish(Fee(account="web"), durable=True)
        await ctx.step("bank", lambda: keys.add(ctx.idempotency_key))
        return await handler(order, ctx)

    await sim.node("books", agents=[Books()])
    web = await start(sim, shop(charge_and_sleep([]), billing, durable=way != "chosen id" or (lambda _: "7")))
    assert await buy(web, **{"id": "1"} if way == "id" else {}) == "sold"
    assert len(keys) == 1
    assert await web.request(Fee(account="web"), Total, to="books") == Total(fees=102)


@pytest.mark.parametrize("reaction", ["refuses", "replies", "has a bug"])
@simulated
async def test_middleware_that_skips_the_method_in_a_replay_stops_the_turn_until_it_is_retried(sim, reaction):
    charges, is_valid = [], True

    @around
    async def token(handler, order, ctx):
        if is_valid:
            return await handler(order, ctx)
        if reaction == "replies":
            return Order(text="denied")
        raise Refused("expired") if reaction == "refuses" else KeyError("expired")

    web = await start(sim, shop(charge_and_sleep(charges), token))
    buying = asyncio.create_task(buy(web, id="1"))
    await sim.sleep(1)
    is_valid = False
    with pytest.raises(HandlerFailed, match="the middleware has not called the method"):
        await buying
    await sim.sleep(1)
    [failed] = await failed_turns(web)
    is_valid = True
    await request_retry(web, failed)
    assert (await buy(web, id="1"), len(charges)) == ("sold", 1)


@pytest.mark.parametrize("error", [Busy, ConnectionRefusedError])
@simulated
async def test_turn_outlasts_an_outage_in_its_middleware(sim, error):
    charges = []

    @around
    async def lookup(handler, order, ctx):
        if 100 < sim.now() < 900:
            raise error("the directory is down")
        return await handler(order, ctx)

    web = await start(sim, shop(charge_and_sleep(charges), lookup))
    assert (await buy(web), len(charges)) == ("sold", 1)
    assert 900 < sim.now() < 1000


@simulated
async def test_reply_that_was_stored_without_middleware_passes_it_once(sim):
    body = charge_and_sleep([], 0)
    web = await start(sim, shop(body))
    assert await buy(web, id="1") == "sold"
    await sim.stop("a")
    await sim.node("b", agents={"shop": shop(body, signing)()})
    assert await buy(web, id="1") == "sold, signed"


# -- limit, dedupe and retry -------------------------------------------------------------------------------------------


@simulated
async def test_limit_delays_the_start_of_a_turn_but_not_its_replay(sim):
    charges = []
    web = await start(sim, shop(charge_and_sleep(charges), limit(2, period_s=200)))
    assert await asyncio.gather(*(buy(web, text) for text in "abc")) == ["sold"] * 3
    assert (charges, round(sim.now())) == (["a", "b", "c"], 320)


@simulated
async def test_dedupe_skips_no_turn_whose_chosen_id_is_used_again(sim):
    charges = []
    web = await start(sim, shop(charge_and_sleep(charges, 0), dedupe(), durable=lambda _: "7"))
    for text in "ab":
        await buy(web, text)
        await sim.skip(3 * 86400)
        await sim.sleep(600)
    assert charges == ["a", "b"]


@around
async def trying_twice(handler, order, ctx):
    with suppress(Exception):
        async with asyncio.timeout(5):
            return await handler(order, ctx)
    return await handler(order, ctx)


@pytest.mark.parametrize("retrying", [retry(), trying_twice], ids=["built-in", "custom"])
@pytest.mark.parametrize("has_step", [False, True])
@simulated
async def test_retry_calls_the_method_again_only_before_its_first_step(sim, retrying, has_step):
    calls = []

    async def body(order, ctx):
        calls.append(order)
        if has_step:
            await ctx.step("charge", lambda: None)
        if len(calls) == 1:
            raise Busy("not yet")

    web = await start(sim, shop(body, retrying))
    [result] = await asyncio.gather(buy(web), return_exceptions=True)
    assert (type(result), len(calls)) == ((Busy, 1) if has_step else (str, 2))


@simulated
async def test_retry_after_a_timeout_repeats_no_step(sim):
    charges = []
    web = await start(sim, shop(charge_and_sleep(charges, 10), trying_twice))
    with pytest.raises(HandlerFailed, match="would repeat the steps"):
        await buy(web)
    assert len(charges) == 1


# -- deadline ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("wait", ["sleep", "parked sleep", "short sleeps", "sleep in a step", "outage"])
@simulated
async def test_deadline_starts_again_after_a_wait(sim, wait):
    def service():
        if sim.now() < 30:
            raise ConnectionRefusedError

    async def body(order, ctx):
        await ctx.step("before", asyncio.sleep, 4)
        match wait:
            case "sleep" | "parked sleep":
                await ctx.sleep(30 if wait == "sleep" else 300)
            case "short sleeps":
                for _ in range(20):
                    await ctx.sleep(0.4)
            case "sleep in a step":
                await ctx.step("wait", ctx.sleep, 30)
            case _:
                await ctx.step("call", service)
        await ctx.step("after", asyncio.sleep, 4)
        await ctx.step("last", asyncio.sleep, float(order.text))

    web = await start(sim, shop(body), middleware=[deadline(5)])
    results = await asyncio.gather(buy(web, "0.5"), buy(web, "2"), return_exceptions=True)
    assert [type(each) for each in results] == [str, DeadlineExceeded]


@simulated
async def test_deadline_counts_the_work_beside_a_sleep(sim):
    async def body(order, ctx):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ctx.sleep(50))
            for number in range(3):
                await ctx.step(f"work {number}", asyncio.sleep, 2)

    web = await start(sim, shop(body, deadline(5)))
    with pytest.raises(DeadlineExceeded):
        await buy(web)
    assert round(sim.now()) == 5


@simulated
async def test_overdue_step_is_listed_and_is_not_repeated_by_its_callers(sim):
    sent = []

    async def send():
        sent.append(sim.now())
        await asyncio.sleep(40)

    web = await start(sim, shop(lambda order, ctx: ctx.step("send", send), deadline(30)))
    for _ in range(2):
        with pytest.raises(AgentBusError, match="more than 30 s") as raised:
            await buy(web, id="1")
    assert (len(sent), raised.value.retryable, len(await failed_turns(web))) == (1, False, 1)


@simulated
async def test_deadline_excludes_the_wait_for_the_approval_of_a_tool(sim):
    async def script(messages, tools):
        return messages[-1]["content"] if messages[-1]["role"] == "tool" else {"name": "refund", "arguments": {}}

    class Assistant(Agent):
        model = Model(script)

        @tool(approval="refunds")
        async def refund(self) -> str:
            """Refunds the order."""
            return "refunded"

        @rpc(Order, Order, durable=True)
        async def chat(self, order, ctx):
            async with ctx.session("s") as session:
                parts = [part.text async for part in self.model.talk(session, "refund", tools=[self.refund])]
            return Order(text="".join(parts))

    agents = {"shop": Assistant(), "approvals": Approvals([ANNA.public])}
    node = await sim.node("a", agents=agents, middleware=[deadline(5)])
    buying = asyncio.create_task(buy(node))
    await sim.sleep(20)
    [question] = await waiting(node)
    await say(node, *question)
    assert await buying == "refunded"


# -- streaming replies -------------------------------------------------------------------------------------------------


def streaming_shop(*middleware, sleep_s=0):
    class Shop(Agent):
        @rpc(Order, Order, durable=True, middleware=middleware, join=lambda parts: Order(text=str(len(parts))))
        async def sell(self, order, ctx):
            yield Order(text="one")
            await ctx.sleep(sleep_s)
            if order.text == "bad":
                raise KeyError
            yield Order(text="two")

    return Shop


async def chunks_of(node, text=""):
    async with node.stream(Order(text=text), Order, to="shop", timeout_s=600) as chunks:
        return [chunk.text async for chunk in chunks]


@pytest.mark.parametrize("sleep_s", [0, 120])
@simulated
async def test_middleware_replaces_the_joined_reply_but_no_chunk(sim, sleep_s):
    web = await start(sim, streaming_shop(signing, sleep_s=sleep_s))
    assert [await buy(web, id="1"), await buy(web, id="1")] == ["2, signed"] * 2
    assert await chunks_of(web) == ["one", "two"]


@simulated
async def test_own_reply_of_middleware_is_the_last_chunk(sim):
    @around
    async def fallback(handler, order, ctx):
        with suppress(KeyError):
            if order.text != "cached":
                return await handler(order, ctx)
        return Order(text="sorry")

    web = await start(sim, streaming_shop(fallback))
    assert [await chunks_of(web, "cached"), await chunks_of(web, "bad")] == [["sorry"], ["one", "sorry"]]
    assert [await buy(web, "cached"), await buy(web, "bad")] == ["sorry", "sorry"]


@simulated
async def test_middleware_that_forgets_the_reply_fails_the_turn(sim):
    @around
    async def careless(handler, order, ctx):
        await handler(order, ctx)

    web = await start(sim, shop(charge_and_sleep([], 0), careless))
    with pytest.raises(HandlerFailed, match="the middleware of sell returned nothing"):
        await buy(web)
