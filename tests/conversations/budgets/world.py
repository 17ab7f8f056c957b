"""An agent that spends, for the tests of budgets."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from agentbus import Agent, Context, on, on_start, on_stop, rpc
from agentbus.conversations import Ask, Part
from agentbus.conversations._chat_types import Usage
from agentbus.conversations.budgets import Budget, BudgetWarning, Tills, reserve
from agentbus.errors import BudgetExceeded
from agentbus.testing import Simulation

ONE = Usage(1, 0)


class Spender(Agent):
    """Pays for what it is asked: as many tokens as the text has characters."""

    ctx: Context

    def __init__(self, budget: Budget | None = None) -> None:
        self.budget = budget
        self.warnings: list[BudgetWarning] = []

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.ctx = ctx

    @on_stop
    async def end(self, ctx: Context) -> None:
        await ctx._port().bus.shared(Tills).aclose()  # pyright: ignore[reportPrivateUsage]

    @on(BudgetWarning)
    async def hear(self, warning: BudgetWarning, ctx: Context) -> None:
        self.warnings.append(warning)

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> Part:
        async with reserve(ctx, self.budget, most=Usage(len(ask.text), 0), session=ask.session):
            return Part(text="paid")


async def spender(sim: Simulation, node: str, agent: str = "spender", budget: Budget | None = None) -> Spender:
    """One on a new node."""
    made = Spender(budget)
    await sim.node(node, agents={agent: made})
    return made


async def spend(
    ctx: Context,
    budget: Budget | None,
    most: int,
    used: int | None = None,
    *,
    takes_s: float = 0.0,
    making: Callable[[], object] = int,
) -> bool:
    """Whether a call was made that costs `most` tokens at most, and then `used`; None: nobody tells. `making` is called
    when it is made."""
    try:
        async with reserve(ctx, budget, most=Usage(most, 0), session="s", turn="t", price=(1, 1)) as spending:
            making()
            await asyncio.sleep(takes_s)
            if used is not None:
                spending.used(Usage(used, 0))
    except BudgetExceeded:
        return False
    return True
