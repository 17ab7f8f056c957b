"""Budgets limit what language models cost, across processes.

* `Budget` is a limit in cents, tokens or calls.
* `reserve` reserves the maximum cost before a model call. Report the actual cost to its `Spending`.
* `declare` lets a budget pay for messages.
* `BudgetWarning` is the event that is published when 80 % is spent.
* `Tills` holds a node's local balances, and is closed when the node stops.
* `list_budgets`, `free` and `BudgetInfo` are for administration.
"""

from __future__ import annotations

from ._balance_registry import Tills
from ._codec import BudgetWarning
from ._model import Budget, Price
from ._reservations import Spending, declare, reserve
from ._spending_report import BudgetInfo, free, list_budgets

__all__ = [
    "Budget",
    "BudgetInfo",
    "BudgetWarning",
    "Price",
    "Spending",
    "Tills",
    "declare",
    "free",
    "list_budgets",
    "reserve",
]
