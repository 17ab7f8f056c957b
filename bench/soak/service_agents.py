"""The agent that the workers of a soak test serve through a gateway."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from agentbus import Agent, Context, Message, lifespan, on, rpc
from agentbus.conversations import Ask, Part

from .agents import ACK_WAIT_S
from .vitals import Watch

WORDS = 10


class Sale(Message, package="soak"):
    number: int
    receipts: int


class Receipt(Message, package="soak"):
    number: int


class Counter(Agent):
    """Answers requests, publishes and handles durable events, and logs the vitals of its process."""

    reads_history = False

    def __init__(self, sample_s: float) -> None:
        self._sample_s = sample_s

    @rpc(Sale, Sale, concurrency=64)
    async def sell(self, sale: Sale, ctx: Context) -> Sale:
        for _ in range(sale.receipts):
            await ctx.publish(Receipt(number=sale.number), durable=True)
        return sale

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        for _ in range(WORDS):
            yield Part(text="word ")

    @on(Receipt, durable="receipts", ack_wait_s=ACK_WAIT_S)
    async def file(self, receipt: Receipt, ctx: Context) -> None:
        """Do nothing. The monitor counts the events."""

    @lifespan
    async def sample(self, ctx: Context) -> None:
        watch = Watch()
        while True:
            await asyncio.sleep(self._sample_s)
            ctx.log.info("vitals", vitals=list(watch.look()))
