"""Where an error happened, for a log."""

from __future__ import annotations

from traceback import format_exception
from typing import Any

from ._loggers import used_structlog
from ._terminal import printable_lines


def traced(error: BaseException | None) -> dict[str, Any]:
    """Return the log fields that carry an error's traceback.

    The program's own processors get the exception object. structlog's console renderer gets a formatted string instead.
    By default, that renderer prints local variables, which may contain secrets, and it blocks the event loop for 0.3 s,
    or for seconds if a source file is long.
    """
    if error is None:
        return {}
    structlog = used_structlog()
    if structlog is not None:
        processors = structlog.get_config()["processors"]
        if not any(isinstance(each, structlog.dev.ConsoleRenderer) for each in processors):
            return {"exc_info": error}
    return {"exception": printable_lines("".join(format_exception(error)).rstrip())}
