"""Each message begins with the context in which its node was started, and sees nothing of another message."""

from __future__ import annotations

import asyncio
import decimal
from contextvars import ContextVar
from decimal import Decimal

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, every, on, rpc
from examples.climate.v1.climate_pb2 import TargetReply, TargetRequest
from harness.waiting import until

customer: ContextVar[object] = ContextVar("customer", default="nobody")


class Odd:
    """Can't be compared, like an array."""

    def __eq__(self, other: object) -> bool:
        raise ValueError("ambiguous")

    __hash__ = None  # type: ignore[assignment]


class Shop(Agent):
    """Notes what it finds set, and sets it."""

    def __init__(self, *, sets: bool = True) -> None:
        self.found: list[object] = []
        self.tasks: set[int] = set()
        self.sets = sets

    async def work(self, what: str) -> None:
        self.found.append(customer.get())
        self.tasks.add(id(asyncio.current_task()))
        if self.sets:
            customer.set(Odd() if what == "odd" else what)
        await asyncio.sleep(0)

    @on(StringValue)
    async def hear(self, order: StringValue, ctx: Context) -> None:
        await self.work(order.value)

    @rpc(StringValue, StringValue)
    async def price(self, order: StringValue, ctx: Context) -> StringValue:
        await self.work(order.value)
        return order

    @on(StringValue, durable="shop")
    async def pack(self, order: StringValue, ctx: Context) -> None:
        await self.work(order.value)

    @every(0.001)
    async def look(self, ctx: Context) -> None:
        await self.work("tick")


async def all_kinds(node: Node, shop: Shop) -> None:
    for value in ("a", "odd", "b"):
        await node.publish(StringValue(value=value))
        await node.publish(StringValue(value=value), durable=True)
    await asyncio.gather(*(node.request(StringValue(value=value), StringValue, to="shop") for value in "abc"))
    await until(lambda: len(shop.found) > 15)


async def test_no_message_and_no_tick_sees_what_another_has_set(url: str) -> None:
    shop = Shop()
    async with Node(url, agents=[shop]) as node:
        await all_kinds(node, shop)
    assert set(shop.found) == {"nobody"}


async def test_what_the_program_had_set_before_is_there(url: str) -> None:
    shop = Shop()
    reset = customer.set("the program")
    async with Node(url, agents=[shop]) as node:
        customer.reset(reset)
        await all_kinds(node, shop)
    assert set(shop.found) == {"the program"}


async def test_messages_that_set_nothing_share_a_task(url: str) -> None:
    shop = Shop(sets=False)
    async with Node(url, agents=[shop]) as node:
        for _ in range(50):
            await node.publish(StringValue(value="a"))
        await until(lambda: node.agent_statistics("shop").behaviors["hear"].handled == 50)
    assert len(shop.tasks) < 10


class Sums(Agent):
    """Counts with another precision from time to time."""

    def __init__(self) -> None:
        self.digits: list[int] = []

    @rpc(StringValue, StringValue)
    async def third(self, ask: StringValue, ctx: Context) -> StringValue:
        self.digits.append(len(str(Decimal(1) / 3)) - 2)
        if ask.value == "rough":
            decimal.getcontext().prec = 3
        return ask


async def test_decimals_have_the_programs_precision(url: str) -> None:
    with decimal.localcontext() as exact:
        for digits in (decimal.DefaultContext.prec, 50):
            exact.prec = digits
            sums = Sums()
            async with Node(url, agents=[sums]) as node:
                for value in ("rough", "rough", "x", "x"):
                    await node.request(StringValue(value=value), StringValue, to="sums")
            assert sums.digits == [digits] * 4
            assert decimal.getcontext().prec == digits


async def test_handlers_do_not_run_in_the_senders_context_variables() -> None:
    secret: ContextVar[str] = ContextVar("secret", default="none")
    seen: list[str] = []

    class Reads(Agent):
        @rpc(TargetRequest, TargetReply)
        async def read(self, request: TargetRequest, ctx: Context) -> TargetReply:
            seen.append(secret.get())
            return TargetReply()

    async with Node("memory://variables", agents=[Reads()]) as node:
        secret.set("the sender's")
        await node.request(TargetRequest(), TargetReply, to="reads")
    assert seen == ["none"]
