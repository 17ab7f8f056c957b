"""The server behind ``agentbus dashboard``. It needs the extra ``web``.

`_network` reads facts with the same code as the commands, into four models without I/O: `_fleet` (discovery),
`_history_index` (the history stream), `_incidents` (faults and healing) and `_pending` (dead letters, approvals and
budgets). It also runs the observer of the broker. `_problems` finds the problems in these facts, which `_notifier` and
`_realm_metrics` pass on. `_views` derives the page's content, and ``static/`` displays it.
"""

from __future__ import annotations

from ... import _web as _web
from ._server import Dashboard

__all__ = ["Dashboard"]
