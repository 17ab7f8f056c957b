"""The agents that `check_workers` runs in two worker processes."""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import asynccontextmanager
from pathlib import Path

from agentbus import Agent, Context, Message, lifespan, on, on_start, rpc
from agentbus.conversations import Budget, Model, declare
from agentbus.storage import Bucket
from agentbus.storage.leases import Holder, LeaseConfig, Leases


class Who(Message, package="workers"):
    pid: int
    text: str


class Deposit(Message, package="workers"):
    account: str


class Chat(Message, package="workers"):
    session: str


class Delegate(Message, package="workers"):
    pass


class Payment(Message, package="workers"):
    pass


class Order(Message, package="workers"):
    number: int


@asynccontextmanager
async def alone(name):
    """Fail if another process is in the same block."""
    Path(name).touch(exist_ok=False)  # noqa: ASYNC240
    try:
        yield
    finally:
        Path(name).unlink()  # noqa: ASYNC240


def count_questions(messages, tools):
    return str(sum(message["role"] == "user" for message in messages))


class Till(Agent):
    model = Model(count_questions)

    @on_start
    async def begin(self, ctx: Context) -> None:
        await declare(ctx, Budget("trip", calls=8))

    @lifespan
    async def lead(self, ctx: Context):
        bucket = await Bucket.open(ctx.transport, "checkpoints", realm=ctx.realm)
        config = LeaseConfig(poll_s=0.1, stale_s=600)
        me = Holder(name=ctx.me, epoch=ctx.epoch)
        async with Leases(bucket, me, config=config, on_acquired=lambda *_: ctx.log.info("leader")) as leases:
            leases.lease("till.leader").want()
            yield

    @rpc(Who, Who)
    async def who(self, _: Who, ctx: Context) -> Who:
        return Who(pid=os.getpid(), text=",".join(sorted({peer.node for peer in ctx.peers.alive()})))

    @rpc(Deposit, Who, key=lambda deposit: deposit.account)
    async def deposit(self, deposit: Deposit, ctx: Context) -> Who:
        async with alone("deposit"):
            await asyncio.sleep(0.1)
        return Who(pid=os.getpid())

    @rpc(Chat, Who, concurrency=16)
    async def chat(self, chat: Chat, ctx: Context) -> Who:
        async with ctx.session(chat.session) as session, alone("session"):
            await asyncio.sleep(0.2)
            return Who(pid=os.getpid(), text="".join([part.text async for part in self.model.talk(session, "hello")]))

    @rpc(Delegate, Who)
    async def delegate(self, _: Delegate, ctx: Context) -> Who:
        await ctx.request(Chat(), Who, to="helper", budget="trip", timeout_s=60)
        return Who(pid=os.getpid())

    @rpc(Payment, Who, approval="payments")
    async def pay(self, _: Payment, ctx: Context) -> Who:
        return Who(pid=os.getpid())

    @on(Order, durable="orders")
    async def order(self, order: Order, ctx: Context) -> None:
        await asyncio.sleep(0.01)
        ctx.log.info("order", number=order.number)


class Helper(Agent):
    """Runs on another node, and spends the budget of `Till`."""

    model = Model(count_questions)

    @rpc(Chat, Who)
    async def chat(self, _: Chat, ctx: Context) -> Who:
        async with ctx.session("") as session:
            return Who(text="".join([part.text async for part in self.model.talk(session, "hello")]))


class Echo(Agent):
    @rpc(Who, Who)
    async def who(self, _: Who, ctx: Context) -> Who:
        return Who(pid=os.getpid())


class Mill(Agent):
    BURST = 40

    @rpc(Order, Who)
    async def burst(self, first: Order, ctx: Context) -> Who:
        orders = (Order(number=first.number + offset) for offset in range(self.BURST))
        await asyncio.gather(*(ctx.publish(order, durable=True, timeout_s=60) for order in orders))
        return Who(pid=os.getpid())

    @on(Order, durable="milled")
    async def order(self, order: Order, ctx: Context) -> None:
        ctx.log.info("order", number=order.number)


class Stuck(Agent):
    @on(Payment)
    async def block(self, _: Payment, ctx: Context) -> None:
        ctx.log.info("blocked")
        time.sleep(3600)  # noqa: ASYNC251
