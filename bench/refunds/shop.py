"""An assistant with a scripted model, and three ways for it to pay a refund. Each way needs an approval."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Any

from agentbus import Agent, Context, Message, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.entities import Entity, EntityContext
from agentbus.security.approvals import Approvals, ApprovalsConfig

TOOLS = {"refund": "an own tool", "transfer": "another agent's tool", "credit": "an entity"}
APPROVAL = "refunds"
IDEMPOTENT = {"idempotentHint": True}
GREETING = "Hello."
WORK_S = 1.0
"""The duration of each model call, and the time between a payment and its confirmation. Faults must fit into both."""

Bank = Callable[[str, str], None]
"""An outside system, which takes an order and an idempotency key. It pays once for each key."""


class Credit(Message, package="refunds"):
    order: str


class Account(Message, package="refunds"):
    order: str
    credits: int


def confirmation(order: str) -> str:
    return f"Order {order} is refunded."


async def scripted(messages: list[Any], tools: list[Any]) -> AsyncIterator[Any]:
    """Call the tool that a question names, and repeat its result. Like a real model, give each call a new id."""
    await asyncio.sleep(WORK_S)
    text = messages[-1]["content"].splitlines()[-1]
    name, _, order = text.partition(" ")
    if messages[-1]["role"] == "tool":
        yield text
    elif name in TOOLS:
        yield {"id": secrets.token_hex(8), "name": name, "arguments": {"order": order}}
    else:
        yield GREETING


async def pay(bank: Bank, order: str, ctx: Context) -> str:
    bank(order, ctx.idempotency_key)
    await asyncio.sleep(WORK_S)
    return confirmation(order)


async def credit_account(order: str, ctx: Context) -> str:
    await ctx.request(Credit(order=order), Account, to="accounts")
    await asyncio.sleep(WORK_S)
    return confirmation(order)


class Accounts(Entity):
    state = Account

    @rpc(Credit, Account, key="order")
    async def credit(self, credit: Credit, ctx: EntityContext[Account]) -> Account:
        ctx.state.credits += 1
        return ctx.state

    @rpc(Account, Account, key="order")
    async def read(self, account: Account, ctx: EntityContext[Account]) -> Account:
        return ctx.state


class Till(Agent):
    def __init__(self, bank: Bank) -> None:
        self.bank = bank

    @tool(approval=APPROVAL, annotations=IDEMPOTENT)
    async def transfer(self, order: str, ctx: Context) -> str:
        """Refund an order by bank transfer."""
        return await pay(self.bank, order, ctx)


class Assistant(Agent):
    reads_history = True

    def __init__(self, bank: Bank, model: Model) -> None:
        self.bank = bank
        self.model = model

    @tool(approval=APPROVAL, annotations=IDEMPOTENT)
    async def refund(self, order: str, ctx: Context) -> str:
        """Refund an order to the customer's card."""
        return await pay(self.bank, order, ctx)

    @tool(approval=APPROVAL, annotations=IDEMPOTENT)
    async def credit(self, order: str, ctx: Context) -> str:
        """Refund an order to the customer's account."""
        return await credit_account(order, ctx)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        tools = [self.refund, self.credit, *ctx.tools(agent="till")]
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=tools):
                yield part


def desk(approver: str) -> Approvals:
    return Approvals([approver], config=ApprovalsConfig(wait_s=8 * 3600.0))
