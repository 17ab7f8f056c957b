"""Logs, counters and tracebacks. A program can call `configure` to log in the format of ``agentbus run``.

When does an interruption become a warning? `_grace_period` chooses the level for the log lines of agentbus, and
`transports/embedded/_log_levels` chooses it for the log lines of nats-server.
"""

from __future__ import annotations

TYPE_CHECKING = False  # ``agentbus --help`` does not wait for the import of `typing`.

if TYPE_CHECKING:
    from ._charts import Canvas, html_page
    from ._log_fields import log_fields
    from ._log_setup import configure
else:
    from .._support._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.observability._charts": ("Canvas", "html_page"),
            "agentbus.observability._log_fields": ("log_fields",),
            "agentbus.observability._log_setup": ("configure",),
        },
    )

__all__ = ["Canvas", "configure", "html_page", "log_fields"]
