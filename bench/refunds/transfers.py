"""Simulate transfers whose callers have left, while the model, the database and the receiver are away in turn.

Each transfer is a durable turn. It withdraws from one entity, deposits at another entity,
writes a row, and asks a model for a confirmation. A third of the transfers start during each outage, at a constant
rate. The database applies each write before it times out, and ignores a known idempotency key.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.conversations import Model
from agentbus.entities import Entity, EntityContext
from agentbus.errors import ModelUnavailable
from agentbus.testing import Simulation

from ..failover.figure import Figure

CENTS = 500
CATCH_UP_S = 60.0


class Amount(Message, package="bench.transfers"):
    owner: str
    cents: int


class Accounts(Entity):
    state = Amount

    @rpc(Amount, Amount, key="owner")
    async def add(self, amount: Amount, ctx: EntityContext[Amount]) -> Amount:
        ctx.state.cents += amount.cents
        return ctx.state


@dataclass
class Services:
    """The database and the model. `rows` has the owner of each idempotency key."""

    away: str = ""
    rows: dict[str, str] = field(default_factory=dict[str, str])
    confirmations: Counter[str] = field(default_factory=Counter[str])

    async def insert(self, owner: str, ctx: Context) -> None:
        self.rows[ctx.idempotency_key] = owner
        if self.away == "database":
            raise TimeoutError("the database did not respond")

    async def answer(self, messages: list[Any], tools: list[Any]) -> str:
        if self.away == "model":
            raise ModelUnavailable("the model is overloaded")
        self.confirmations[messages[-1]["content"]] += 1
        return "Your money has arrived."


async def add(sender: Context | Node, account: str, owner: str, cents: int) -> int:
    return (await sender.request(Amount(owner=owner, cents=cents), Amount, to=account)).cents


def transfer_agent(services: Services) -> Agent:
    class Transfers(Agent):
        model = Model(services.answer)

        @rpc(Amount, Amount, durable=True)
        async def move(self, amount: Amount, ctx: Context) -> AsyncIterator[Amount]:
            yield amount
            await ctx.step("withdraw", add, ctx, "current", amount.owner, -amount.cents)
            await ctx.step("deposit", add, ctx, "savings", amount.owner, amount.cents)
            await ctx.step("record", services.insert, amount.owner, ctx)
            async with ctx.session(amount.owner) as session:
                async for _ in self.model.talk(session, amount.owner):
                    pass

    return Transfers()


async def completed_once(sim: Simulation, transfers: int, outage_s: float = 300.0) -> int:
    """Return the number of transfers that have completed, and have had each of their effects once."""
    sim.broker.exchange.network.observer = None  # The log of all messages would need much time and memory.
    services = Services()
    web = await sim.node("web")
    await sim.node("bank", agents={"current": Accounts(), "transfers": transfer_agent(services)})
    await sim.node("receiver", agents={"savings": Accounts()})
    turns: dict[str, str] = {}

    async def send(numbers: range) -> None:
        for owner in map(str, numbers):
            async with web.stream(Amount(owner=owner, cents=CENTS), Amount, to="transfers") as answer:
                await anext(answer)
            turns[owner] = answer.id
            await sim.sleep(outage_s / len(numbers))

    services.away = "model"
    await send(range(0, transfers, 3))
    services.away = "database"
    await send(range(1, transfers, 3))
    services.away = ""
    await sim.stop("receiver")
    await send(range(2, transfers, 3))
    await sim.restart("receiver")
    await sim.sleep(CATCH_UP_S)

    rows = Counter(services.rows.values())
    correct = 0
    for owner, turn in turns.items():
        status = (await web.turn_state(turn, Amount)).status
        balances = [await add(web, account, owner, 0) for account in ("current", "savings")]
        correct += (status, balances, rows[owner], services.confirmations[owner]) == (
            "completed",
            [-CENTS, CENTS],
            1,
            1,
        )
    return correct


async def transfers_through_outages(_folder: Path, *, transfers: int) -> list[Figure]:
    correct = await asyncio.to_thread(Simulation(1).run, lambda sim: completed_once(sim, transfers))
    return [Figure("transfers", transfers), Figure("unfinished or repeated", transfers - correct, at_most=0)]
