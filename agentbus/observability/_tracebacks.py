"""Where an error happened, for a log."""

from __future__ import annotations

from traceback import format_exception
from typing import Any

from ._loggers import used_structlog
from ._terminal import printable_lines


def traced(error: BaseException | None) -> dict[str, Any]:
    """The values that are logged with an error: the exception, for the program's own processors, or its traceback as
    text if structlog's console would print it. By default that prints the local variables of each frame, and secrets
    with them, and holds the event loop up for 0.3 s, in a long file for seconds."""
    if error is None:
        return {}
    structlog = used_structlog()
    if structlog is not None:
        processors = structlog.get_config()["processors"]
        if not any(isinstance(each, structlog.dev.ConsoleRenderer) for each in processors):
            return {"exc_info": error}
    return {"exception": printable_lines("".join(format_exception(error)).rstrip())}
