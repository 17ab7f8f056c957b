"""Reserves the maximum cost of a model call before the call, and settles the actual cost afterwards."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from ..._lowlevel import Speaker, node_local, port_of
from ...agents._handler_context import Context
from .._chat_types import Usage
from ._account_server import AccountServer
from ._balance_registry import Tills
from ._codec import encode_terms
from ._local_balance import LocalBalance
from ._model import Budget, Price, cost, highest_cost, terms_key

WAIT_S = 60.0
"""Seconds that a call waits for other reservations to be released, if the request has no deadline."""
ANSWER_S = 0.2
"""Waiting ends this many seconds before the deadline, so that the error still reaches the requester."""


class Spending:
    """Collects the actual usage of a model call inside a `reserve` block.

    Attributes:
        usage: The reported usage, or None.
        metered: Whether any paying budget counts tokens or cents.
    """

    def __init__(self, *, metered: bool = False) -> None:
        self.metered = metered
        self.usage: Usage | None = None

    def used(self, usage: Usage) -> None:
        """Report the server's token count, or `Usage(0, 0)` if the server refused the call."""
        self.usage = usage


@asynccontextmanager
async def reserve(
    ctx: Context, budget: Budget | None, *, most: Usage, price: Price | None = None, session: str = "", turn: str = ""
) -> AsyncGenerator[Spending]:
    """Reserve the maximum cost of a model call for the duration of the block.

    The message's declared budget (`ctx.budget`, owned by `ctx.budget_owner`) pays too. Pass the call's usage to
    `Spending.used`, or the maximum is charged, even after a cancellation.

    Args:
        budget: The model's own budget, or None.
        most: The maximum usage of the call.
        price: As for `Model`.
        session: The session name, for per-session budgets.
        turn: The turn's id, by default the current message's id.

    Raises:
        BudgetExceeded: The call could cost more than a budget has left.
        ConfigurationError: A budget in cents has no price, a per-session budget has no session, or the stored account
            has another unit.
        Unauthorized: The owner has not signed the message's budget, or this node may not write the accounts of
            `budget`.
        StorageFailed, NotConnected: The storage or the owner's node did not respond, and the local balance is too low.
    """
    tills = await node_local(ctx, Tills).of(ctx, budget, session, turn)
    costs = [highest_cost(till.terms.unit, most, price, till.place.name) for till in tills]
    left_s = ctx.deadline_s
    timeout_s = WAIT_S if left_s is None else max(left_s - ANSWER_S, left_s / 2, 0.0)
    taken: list[tuple[LocalBalance, int]] = []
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
    """Register budgets, so that an agent or node can attach them to its messages.

    `speaker` is the owner, which is a node or an agent's context. Call this function at each start, and attach a budget
    as in ``request(..., budget="trip")``. See docs/guides/causes.md#budgets-follow-the-chain.

    With identities, the declaring node signs the permission to charge and records the spending. If that node has
    stopped, another node that has declared the budget for the same owner takes over, so one such node must be running.

    Raises:
        Unauthorized: The node may not write under the name of the budget's owner or team.
        StorageFailed: The storage did not respond.
    """
    port = port_of(speaker)
    tills, keeper = port.bus.shared(Tills), port.bus.shared(AccountServer)
    for budget in budgets:
        bucket = await tills.bucket(port.source)
        if budget.terms.per == "team" and port.bus.guard is not None:
            await tills.bucket(budget.name)  # check access to the team's account
        await bucket.put(terms_key(port.source, budget.name), encode_terms(budget.terms))
        await keeper.keep(port, bucket, budget)
