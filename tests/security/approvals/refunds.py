"""A durable assistant whose refunds need an approval. It has one slot, so every waiting turn is parked."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

from agentbus import Agent, AgentBusError, Context, Node, rpc
from agentbus.approvals import two_of
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.security.approvals import Approvals, ApprovalsConfig
from tests.security.approvals.world import ANNA, MALLORY, say, waiting

DAY_S = 86_400.0
EFFECTS: list[str] = []


async def scripted(messages: list[Any], tools: list[Any]) -> AsyncIterator[Any]:
    """Call the tools that the question names."""
    last = messages[-1]
    if last["role"] == "tool" or last["content"] == "hello":
        yield last["content"]
    else:
        for name in last["content"].split():
            yield {"name": name, "arguments": {}}


async def effect(name: str) -> str:
    EFFECTS.append(name)
    await asyncio.sleep(2.0)
    return "done"


class Bank(Agent):
    @tool(approval="refunds")
    async def refund(self) -> str:
        """Refunds the order."""
        return await effect("refund")

    @tool(approval="refunds", annotations={"idempotentHint": True})
    async def credit(self, ctx: Context) -> str:
        """Credits the account."""
        return await effect(ctx.idempotency_key)

    @tool(approval=two_of("treasurer", "auditor"))
    async def transfer(self) -> str:
        """Transfers a large sum."""
        return await effect("transfer")

    @tool
    async def mail(self) -> str:
        """Sends a letter."""
        return await effect("mail")


def joined(parts: Sequence[Part]) -> Part:
    return Part(text="".join(part.text for part in parts))


def assistant(*, remote: bool = False, concurrency: int = 1, durable: bool = True, bank: type = Bank) -> Agent:
    class Assistant(Agent if remote else bank):
        model = Model(scripted)

        @rpc(Ask, Part, durable=durable, concurrency=concurrency, join=joined)
        async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
            tools = ctx.tools(agent="bank") if remote else [self.refund, self.credit, self.transfer, self.mail]
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text, tools=tools):
                    yield part

    return Assistant()


def desk(wait_s: float = 5 * DAY_S, **limits: Any) -> Approvals:
    return Approvals([ANNA.public, MALLORY.public], config=ApprovalsConfig(wait_s=wait_s, **limits))


async def leave_waiting(node: Node, text: str = "refund", session: str = "bert") -> str:
    """Ask, disconnect when the approval is reported, and return the turn's id."""
    async with node.stream(Ask(text=text, session=session), Part, to="assistant") as parts:
        async for part in parts:
            if part.waits_for:
                return parts.id
    raise AssertionError("nobody was asked")


async def answer(node: Node, text: str, session: str = "bert") -> str:
    try:
        async with node.stream(Ask(text=text, session=session), Part, to="assistant") as parts:
            return joined([part async for part in parts]).text
    except AgentBusError as error:
        return f"{type(error).__name__}: {error}"


async def outcome(node: Node, turn: str, within_s: float = 4.0) -> str:
    async with asyncio.timeout(within_s), node.follow(turn, Part) as parts:
        return joined([part async for part in parts]).text


async def decide_all(node: Node, *, approved: bool = True) -> int:
    calls = await waiting(node)
    for each in calls:
        await say(node, *each, approved=approved)
    return len(calls)
