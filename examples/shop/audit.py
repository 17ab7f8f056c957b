"""Compares the shop's books with the customers' own records."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from agentbus import Node

from .agents import SHOP, Account, Lookup, Order
from .customers import CUSTOMERS, Purchase

ACCOUNTS = (SHOP, "van", "taxi", "bike", *CUSTOMERS)
PATIENCE_S = 60.0
_RIGHT_STATUSES = {True: ("delivered",), False: ("cancelled",), None: ("delivered", "cancelled")}


@dataclass(frozen=True, slots=True)
class Books:
    """The state of each order, and the balance of each account."""

    orders: Mapping[str, Order]
    balances: Mapping[str, int]


async def read_books(node: Node, purchases: Sequence[Purchase]) -> Books:
    """Wait until the orders have ended, and then read the accounts. A request sees all events that precede it."""
    deadline_s = asyncio.get_running_loop().time() + PATIENCE_S
    orders = {each.order: await _final_state(node, each.order, deadline_s) for each in purchases}
    accounts = {key: await node.request(Lookup(key=key), Account, to="accounts") for key in ACCOUNTS}
    return Books(orders, {key: account.cents for key, account in accounts.items()})


async def _final_state(node: Node, key: str, deadline_s: float) -> Order:
    while True:
        order = await node.request(Lookup(key=key), Order, to="orders", timeout_s=PATIENCE_S)
        if order.status not in ("open", "paid") or asyncio.get_running_loop().time() > deadline_s:
            return order
        await asyncio.sleep(0.2)


def mistakes(purchases: Sequence[Purchase], books: Books) -> Iterator[str]:
    """Describe each order that has the wrong status, and each account that has the wrong balance."""
    expected = Counter[str]()
    for purchase in purchases:
        order, right = books.orders[purchase.order], _RIGHT_STATUSES[purchase.in_time]
        if order.status not in right:
            yield f"{purchase.order} is {order.status or 'missing'}, but should be {' or '.join(right)}."
        if order.status == "delivered":
            expected[purchase.customer] -= purchase.cents
            expected[SHOP] += purchase.cents - order.fee
            expected[order.courier] += order.fee
    for account, cents in books.balances.items():
        if cents != expected[account]:
            yield f"The account {account} has {cents} cents, but should have {expected[account]}."


def report(purchases: Sequence[Purchase], books: Books) -> bool:
    """Print the results, and return whether the books are exact."""
    in_time = [purchase.cents for purchase in purchases if purchase.in_time]
    statuses = Counter(order.status for order in books.orders.values())
    income = {account: cents for account, cents in books.balances.items() if account not in CUSTOMERS}
    shares = ", ".join(f"{account} {cents}" for account, cents in income.items())
    found = list(mistakes(purchases, books))
    print(f"\nThe customers placed {len(purchases)} orders, and paid {sum(in_time)} cents for {len(in_time)} in time.")
    print(f"The shop delivered {statuses['delivered']} orders, and cancelled {statuses['cancelled']}.")
    print(f"The accounts received {sum(income.values())} cents: {shares}.")
    print(*found, "The books are WRONG." if found else "The books are exact.", sep="\n")
    return not found
