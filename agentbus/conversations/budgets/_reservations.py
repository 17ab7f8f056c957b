"""Reserves what a model call may cost, before it is made, and settles what it did cost."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from ...agents._context import Context
from ...agents._requests import Speaker
from .._chat_values import Usage
from ._account_server import Keeper
from ._balance_registry import Tills
from ._codec import encode_terms
from ._local_balance import Till
from ._model import Budget, Price, cost, terms_key

WAIT_S = 60.0
"""Seconds that a call waits for what others have reserved, where no requester sets a deadline."""
ANSWER_S = 0.2
"""Seconds before the requester's deadline at which the waiting ends, so that the error reaches the requester."""


class Spending:
    """A model call that is paid for.

    Attributes:
        usage: what it has cost; None: nobody knows, so the most that it might.
        metered: whether a budget counts the call's tokens or cents.
    """

    def __init__(self, *, metered: bool = False) -> None:
        self.metered = metered
        self.usage: Usage | None = None

    def used(self, usage: Usage) -> None:
        """The call has cost that: the server's count, or `Usage(0, 0)` if the server has refused it."""
        self.usage = usage


@asynccontextmanager
async def reserve(
    ctx: Context, budget: Budget | None, *, most: Usage, price: Price | None = None, session: str = "", turn: str = ""
) -> AsyncGenerator[Spending, None]:
    """Makes room for a model call, in the model's own budget and in the one that pays for the message (`ctx.budget` of
    `ctx.budget_owner`), if it was declared. Make the call in the block, and tell `Spending.used` its usage. Else, if it
    was cancelled say, its maximum counts as spent.

    Args:
        ctx: of the handler.
        budget: the model's own; None for none.
        most: the usage that the call can have at most.
        price: the model's, in cents for a million tokens of the question and of the answer.
        session: the name of the session, for budgets of sessions.
        turn: names the turn; by default the message that is handled.

    Raises:
        BudgetExceeded: the call may cost more than is left. Do not make it.
        ConfigurationError: a budget in cents and no price, a budget for sessions and no session, or one that counts
            something else so far.
        Unauthorized: the budget's owner has not signed that it pays for the message; or the node may not write what the
            model's own budget has spent.
        StorageFailed, NotConnected: the storage, or the owner's node, did not answer, and no room was reserved before.
    """
    tills = await ctx._port().bus.shared(Tills).of(ctx, budget, session, turn)  # pyright: ignore[reportPrivateUsage]
    costs = [cost(till.terms.unit, most, price, till.place.name) for till in tills]
    left_s = ctx.deadline_s
    timeout_s = WAIT_S if left_s is None else max(left_s - ANSWER_S, left_s / 2, 0.0)
    taken: list[tuple[Till, int]] = []
    spending = Spending(metered=any(till.terms.unit != "calls" for till in tills))
    try:
        for till, highest in zip(tills, costs, strict=True):
            await till.take(highest, timeout_s=timeout_s)
            taken.append((till, highest))
    except BaseException:
        for till, highest in taken:
            till.give_back(highest)
        raise
    for till, highest in taken:
        till.begin(highest)
    try:
        yield spending
    finally:
        for till, highest in taken:
            usage = spending.usage
            till.end(highest, highest if usage is None else cost(till.terms.unit, usage, price, till.place.name))


async def declare(speaker: Speaker, *budgets: Budget) -> None:
    """Lets these budgets of an agent or node pay for messages: ``request(..., budget="trip")``. Whoever calls a model
    because of such a message, charges them.

    Call it whenever the agent or node starts. In a realm with identities, this node then signs such messages, and keeps
    what was spent: others can charge the budgets only while it runs.

    Raises:
        Unauthorized: the node may not write in this name.
        StorageFailed: the storage did not answer.
    """
    port = speaker._port()  # pyright: ignore[reportPrivateUsage]
    tills, keeper = port.bus.shared(Tills), port.bus.shared(Keeper)
    for budget in budgets:
        bucket = await tills.bucket(port.source)
        if budget.terms.per == "team" and port.bus.guard is not None:
            await tills.bucket(budget.name)  # where the team's account is
        await bucket.put(terms_key(port.source, budget.name), encode_terms(budget.terms))
        await keeper.keep(port, bucket, budget)
