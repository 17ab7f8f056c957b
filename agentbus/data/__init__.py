"""Private data analysis: you send questions and programs to the data's owner, and the data stays with the owner.

* A `TableOwner` answers questions under its `Terms`, with differential privacy (extra ``data``). `ask` sends a `Count`,
  `Sum`, `Mean` or `Histogram` to several owners, and combines their answers into a `Statistic`. `margin_of` returns
  the accuracy of a question before it spends any budget.
* `overlap` finds the entries that you share with a `ListOwner`, by private set intersection (extra ``security``).
* A `GenomeOwner` answers whether its cohort carries an allele, and `Beacon` serves GA4GH Beacon v2 (extra ``web``).
* `run_at` runs a WebAssembly program on an owner's table, after a person's approval (extras ``wasm`` and ``security``).

Only the owner needs the extras for statistics and programs. Set intersection needs its extra on both sides.
"""

from __future__ import annotations

from ._ask import Statistic, ask, margin_of
from ._beacon import Beacon
from ._genome_owner import GenomeOwner
from ._list_owner import ListOwner
from ._questions import Count, Histogram, Mean, Sum
from ._run_at import run_at
from ._set_intersection import overlap
from ._table_owner import TableOwner
from ._terms import Terms

__all__ = [
    "Beacon",
    "Count",
    "GenomeOwner",
    "Histogram",
    "ListOwner",
    "Mean",
    "Statistic",
    "Sum",
    "TableOwner",
    "Terms",
    "ask",
    "margin_of",
    "overlap",
    "run_at",
]
