"""Budgets: limits to what language models cost, which hold across processes.

* `Budget`: a limit of cents, tokens or calls
* `reserve`: makes room for a model call before it is made; `Spending` is told what it has cost
* `declare`: lets a budget pay for messages
* `BudgetWarning`: the event at 80 %
* `Tills`: to be closed when a node stops
* `list_budgets`, `free`: for those who look after them; `BudgetInfo`
"""

from __future__ import annotations

from ._balance_registry import Tills
from ._codec import BudgetWarning
from ._listing import BudgetInfo, free, list_budgets
from ._model import Budget, Price
from ._reservations import Spending, declare, reserve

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
