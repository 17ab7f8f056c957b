"""The server behind ``agentbus dashboard``. It needs the extra ``web``.

`_network` reads facts with the same code as the commands, into four models without I/O: `_fleet` (discovery),
`_history_index` (the history stream), `_incidents` (faults and healing) and `_pending` (dead letters, approvals and
budgets). `_problems` and `_views` derive the page's content from these models, and ``static/`` displays it.
"""

from __future__ import annotations

from ... import _web as _web
from ._server import Dashboard

__all__ = ["Dashboard"]
