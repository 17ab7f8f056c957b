"""Configures structlog for programs. Within agentbus, only the ``agentbus`` command and `agentbus.run` call it.

A library should leave logging to the program. Nothing here runs on import, and a program that has called
`structlog.configure` or added handlers to Python's root logger keeps its configuration.

Logs go to standard error, so that standard output can carry data, as in ``agentbus tap | jq``. They are coloured lines
if both streams are terminals, and JSON lines otherwise. Standard output matters because a program whose output is
redirected usually runs under a log collector. Standard error matters because ``2> log`` should not contain escape
codes.

Both formats use the same keys, in the order of `KEYS`. This includes records of Python's `logging`, such as the
warnings of asyncio.
"""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import structlog

from .._text._secret_masking import mask_secrets
from .._text._terminal_escaping import json_text, printable_lines
from ..errors import ConfigurationError
from ._log_fields import log_fields

if TYPE_CHECKING:
    from structlog.typing import EventDict, Processor, WrappedLogger

KEYS = ("timestamp", "level", "event", "logger", "realm", "node", "agent", "behavior", "message_id", "trace_id")
"""The keys that have the same meaning in every log event. Other keys come after them."""
LEVELS = ("debug", "info", "warning", "error", "critical")
DEFAULT_LEVEL = "info"

_HANDLER = "agentbus"
_MAX_ERROR_CHARACTERS = 50_000
_RECORD_ATTRIBUTES = frozenset((*vars(logging.makeLogRecord({})), "message", "asctime"))
_RESERVED = frozenset(("timestamp", "level", "event", "logger", "exception", "_record", "_from_structlog"))


def configure(level: str = DEFAULT_LEVEL, json: bool | None = None) -> bool:
    """Configure structlog, and route Python's `logging` through it. A later call changes the level and the format.

    Args:
        level: The minimum log level: ``debug``, ``info``, ``warning``, ``error`` or ``critical``.
        json: True for JSON lines, or False for coloured lines. By default, lines are coloured if standard output and
            standard error are both terminals.

    Returns:
        True if the settings were applied, or False if the program had already configured structlog or `logging`.

    Raises:
        ConfigurationError: The level is unknown.
    """
    if level not in LEVELS:
        raise ConfigurationError(f"{level!r} is not a log level. Use one of {', '.join(LEVELS)}.")
    threshold = logging.getLevelNamesMapping()[level.upper()]
    if json is None:
        json = not (_is_terminal(sys.stdout) and _is_terminal(sys.stderr))
    render = _renderers(json)
    if structlog.is_configured() and structlog.get_config()["logger_factory"] is not StandardError:
        _join_logging(threshold, render)
        return False
    if not _join_logging(threshold, render) and not structlog.is_configured():
        return False
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, *_shared(), *render],
        wrapper_class=structlog.make_filtering_bound_logger(threshold),
        logger_factory=StandardError,
        cache_logger_on_first_use=False,
    )
    return True


class StandardError:
    """A structlog logger that writes rendered lines to the current standard error.

    Write errors are ignored, so that an agent does not fail because its log has no reader.
    """

    def __init__(self, name: str = "agentbus", *_: object) -> None:
        self.name = name

    def msg(self, text: str) -> None:
        """Write one line."""
        with contextlib.suppress(OSError, ValueError, AttributeError):
            sys.stderr.write(mask_secrets(text) + "\n")
            sys.stderr.flush()

    log = debug = info = warning = error = critical = fatal = exception = msg


def _shared() -> Sequence[Processor]:
    return (
        structlog.stdlib.add_logger_name,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _add_handler_fields,
    )


def _add_handler_fields(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Add the fields of the running handler. The line's own values take precedence."""
    fields = log_fields()
    # A node's own tasks can outlive the handler that caused their start, so their lines are not about its message.
    if "realm" in event and "node" in event and event.get("message_id") != fields.get("message_id", ""):
        return event
    return {**fields, **event}


def _add_extra(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Add the values of `logging`'s ``extra=``. A key that the format needs for itself gets the prefix ``extra_``."""
    record: logging.LogRecord = event["_record"]
    reserved = _RESERVED | log_fields().keys()
    for key, value in record.__dict__.items():
        if key not in _RECORD_ATTRIBUTES:
            event[f"extra_{key}" if key in reserved else str(key)] = value
    return event


def _renderers(json: bool) -> Sequence[Processor]:
    if json:
        renderer = structlog.processors.JSONRenderer(_json_line, ensure_ascii=True)
        return (structlog.processors.format_exc_info, _shorten_errors, in_order, renderer)
    # Use plain tracebacks, because pretty tracebacks show local variables, which may contain secrets.
    console = structlog.dev.ConsoleRenderer(sort_keys=False, exception_formatter=structlog.dev.plain_traceback)
    return (structlog.processors.format_exc_info, _shorten_errors, _escape, in_order, console)


def _json_line(event: EventDict, **options: Any) -> str:
    """A value that JSON cannot hold, such as a dict with tuples as keys, must not fail the handler that logs it."""
    try:
        return json_text(event, **options)
    except TypeError, ValueError:
        return json_text(
            {key: value if isinstance(value, str) else repr(value) for key, value in event.items()}, **options
        )


def _shorten_errors(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Omit the middle of a huge error message or traceback. Some libraries put a whole response in an exception."""
    half = _MAX_ERROR_CHARACTERS // 2
    for key in ("error", "exception"):
        if isinstance(text := event.get(key), str) and len(text) > _MAX_ERROR_CHARACTERS:
            text = mask_secrets(text)  # A secret that is cut in two would no longer be recognized.
            if (omitted := len(text) - _MAX_ERROR_CHARACTERS) > 0:
                event[key] = f"{text[:half]} [{omitted:,} characters omitted] {text[-half:]}"
    return event


def _escape(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Pass every value through the terminal filter, before the renderer adds its colours."""
    return {key: _escaped(value) for key, value in event.items()}


def _escaped(value: object) -> object:
    shown = value if isinstance(value, str) else repr(value)
    escaped = printable_lines(shown)
    return value if escaped == shown else escaped


def in_order(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Put `KEYS` first. This is a structlog processor."""
    first: dict[str, Any] = {key: event[key] for key in KEYS if key in event}
    return {**first, **event}


def _join_logging(threshold: int, render: Sequence[Processor]) -> bool:
    """Render records of Python's `logging` in the same format. Return False if the program has its own handlers."""
    root = logging.getLogger()
    ours = [handler for handler in root.handlers if handler.name == _HANDLER]
    if len(root.handlers) > len(ours):
        return False
    for handler in ours:
        root.removeHandler(handler)
    handler = _StandardErrorHandler()
    handler.set_name(_HANDLER)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=(_add_extra, *_shared()),
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *render],
        )
    )
    root.addHandler(handler)
    root.setLevel(threshold)
    return True


class _StandardErrorHandler(logging.Handler):
    """Writes records of Python's `logging` to the current standard error."""

    def emit(self, record: logging.LogRecord) -> None:
        StandardError(record.name).msg(self.format(record))


def _is_terminal(stream: object) -> bool:
    try:
        return bool(getattr(stream, "isatty", bool)())
    except ValueError:  # the program has closed it
        return False
