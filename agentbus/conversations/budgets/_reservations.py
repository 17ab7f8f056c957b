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
from ._model import Budget, Price, cost, terms_key

WAIT_S = 60.0
"""Seconds that a call waits for other reservations to be released, if the request has no deadline."""
ANSWER_S = 0.2
"""Waiting ends this many seconds before the deadline, so that the error still reaches the requester."""


class Spending:
    """Collects the actual usage of a model call inside a `reserve` block.

    Attributes:
        usage: The reported usage. If it stays None, the maximum cost is charged.
        metered: True if at least one of the budgets that pay for this call has a limit in tokens or cents, rather than
            in calls.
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
) -> AsyncGenerator[Spending, None]:
    """Reserve the maximum cost of a model call for the duration of the block.

    The cost is reserved in the model's own budget. If the current message names a budget that was registered with
    `declare`, the cost is reserved in that budget too. `ctx.budget` is the name of the message's budget, and
    `ctx.budget_owner` is its owner.

    Make the model call inside the ``async with`` block, and pass its usage to `Spending.used`. If no usage is reported,
    for example because the call was cancelled, the maximum cost is charged.

    Args:
        ctx: The handler's context.
        budget: The model's own budget, or None.
        most: The maximum usage of the call.
        price: A pair of prices in cents, for a million input tokens and for a million output tokens.
        session: The session name, for per-session budgets.
        turn: The id of the turn. The default is the id of the message being handled.

    Raises:
        BudgetExceeded: The call could cost more than a budget has left. Do not make the call.
        ConfigurationError: A budget in cents has no price, a per-session budget has no session, or the budget's stored
            account (the record of its spending) uses a different unit than the budget.
        Unauthorized: The message names a budget whose owner has not signed the permission to charge it, or this node
            may not write the accounts of the model's own budget.
        StorageFailed, NotConnected: The storage or the node of the budget's owner did not respond, and the amount that
            this node had reserved in advance does not cover the call.
    """
    tills = await node_local(ctx, Tills).of(ctx, budget, session, turn)
    costs = [cost(till.terms.unit, most, price, till.place.name) for till in tills]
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

    `speaker` is the node, or the context of the agent, that owns the budgets. Attach a budget to a message by passing
    the budget's name, as in ``request(..., budget="trip")``. Every model call that the message causes is then charged
    to the budget. Call this function each time the agent or node starts.

    In a realm with identities, a message with a budget carries a permission to charge that budget. The declaring node
    signs this permission, and also records the spending. Other nodes can therefore charge the budget only while the
    declaring node runs.

    Raises:
        Unauthorized: The node may not write to the storage under the name of the budget's owner or team.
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
