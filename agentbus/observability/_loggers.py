"""The loggers of agentbus, which use structlog if the program has configured it, and Python's `logging` otherwise.

The choice is made for each event, so a logger may be created before the program configures logging. This module avoids
importing structlog, which loads rich and takes as long to import as agentbus.

The module also limits the rate of repeated log events, and prepares tracebacks for logging.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import OrderedDict
from collections.abc import Mapping
from functools import cache, partial
from traceback import format_exception
from typing import TYPE_CHECKING, Any, cast

from .._support._error_attributes import define_notes
from .._text._secret_masking import mask_secrets
from .._text._terminal_escaping import printable_lines

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

EVERY_S = 1.0
REMEMBER = 4096
"""The maximum number of tracked keys. The least recently used key is evicted."""
Key = tuple[str, str, str]
_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "msg": logging.INFO,
    "warning": logging.WARNING,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "err": logging.ERROR,
    "exception": logging.ERROR,
    "critical": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
"""The level of each logging method of a structlog logger."""
_standard_logger = cache(logging.getLogger)
"""`logging.getLogger` takes a lock, and the level is checked for every bid."""


def get_logger(name: str, **bound: object) -> FilteringBoundLogger:
    """Return a named logger with the given values bound to it."""
    if structlog := _configured():
        return structlog.get_logger(name).bind(**bound)
    return cast("FilteringBoundLogger", _Logger(name, bound))


def used_structlog() -> Any:
    """Return the structlog module if the program has imported it, and None otherwise."""
    if "structlog" not in sys.modules:
        return None
    import structlog

    return structlog


def _configured() -> Any:
    """Return the structlog module if the program has configured it, and None otherwise."""
    structlog = used_structlog()
    return structlog if structlog is not None and structlog.is_configured() else None


class _Logger:
    """A `structlog.typing.FilteringBoundLogger` that falls back to `logging` until structlog is configured."""

    __slots__ = ("_context", "_name")

    def __init__(self, name: str, context: dict[str, Any]) -> None:
        self._name = name
        self._context = context

    def bind(self, /, **values: Any) -> _Logger:
        return _Logger(self._name, {**self._context, **values})

    def new(self, /, **values: Any) -> _Logger:
        return _Logger(self._name, values)

    def unbind(self, *keys: str) -> _Logger:
        """Remove bound values. Raises `KeyError` if a key is not bound."""
        if missing := [key for key in keys if key not in self._context]:
            raise KeyError(missing[0])
        return self.try_unbind(*keys)

    def try_unbind(self, *keys: str) -> _Logger:
        return _Logger(self._name, {key: value for key, value in self._context.items() if key not in keys})

    def get_effective_level(self) -> int:
        return logging.NOTSET if _configured() else logging.getLogger(self._name).getEffectiveLevel()

    def is_enabled_for(self, level: int) -> bool:
        """Whether an event of this level would be logged."""
        return _configured() is not None or _standard_logger(self._name).isEnabledFor(level)

    def __getattr__(self, method: str) -> Any:
        """Return a logging method such as ``info``, or its awaitable form such as ``ainfo``."""
        if method.removeprefix("a") not in _LEVELS and method not in ("log", "alog"):
            raise AttributeError(f"a logger has no attribute {method!r}")
        if structlog := _configured():
            return getattr(structlog.get_logger(self._name).bind(**self._context), method)
        if method.startswith("a"):
            return partial(self._log_soon, getattr(self, method[1:]))
        if method == "log":
            return self._log
        return partial(self._log, _LEVELS[method], **({"exc_info": True} if method == "exception" else {}))

    @staticmethod
    async def _log_soon(log: partial[None], /, *event: Any, **values: Any) -> None:
        log(*event, **values)

    def _log(self, level: int, event: object = "", /, *args: Any, **values: Any) -> None:
        """Log the event with Python's `logging`, followed by its values."""
        logger = logging.getLogger(self._name)
        if not logger.isEnabledFor(level):
            return
        values = {**self._context, **values}
        structlog = used_structlog()
        if structlog is not None:
            values = structlog.contextvars.merge_contextvars(None, "", values)
        exc_info, traceback = values.pop("exc_info", None), values.pop("exception", "")
        words = [_filled(str(event), args)]
        words += [f"{name}={value if _is_word(value) else repr(value)}" for name, value in values.items()]
        text = printable_lines("\n".join(filter(None, (" ".join(words), traceback))))
        if exc_info:
            logger.addFilter(_escape_traceback)
        logger.log(level, "%s", mask_secrets(text), exc_info=exc_info, stacklevel=2)


def _escape_traceback(record: logging.LogRecord) -> bool:
    """Give formatters a filtered traceback if the original has control characters."""
    if record.exc_info:
        original = logging.Formatter().formatException(record.exc_info)
        if (escaped := printable_lines(original)) != original:
            record.exc_text = escaped
    return True


def _filled(event: str, args: tuple[Any, ...]) -> str:
    """Apply ``%`` formatting to the event."""
    if not args:
        return event
    return event % (args[0] if len(args) == 1 and isinstance(args[0], Mapping) else args)


def _is_word(value: object) -> bool:
    return isinstance(value, str) and value.isprintable() and " " not in value and value != ""


def traced(error: BaseException | None) -> dict[str, Any]:
    """Return the log fields that carry an error's traceback.

    The program's own processors get the exception object. structlog's console renderer gets a formatted string instead.
    By default, that renderer prints local variables, which may contain secrets, and it blocks the event loop for 0.3 s,
    or for seconds if a source file is long.
    """
    if error is None:
        return {}
    define_notes(error)
    structlog = used_structlog()
    if structlog is not None:
        processors = structlog.get_config()["processors"]
        if not any(isinstance(each, structlog.dev.ConsoleRenderer) for each in processors):
            return {"exc_info": error}
    return {"exception": printable_lines("".join(format_exception(error)).rstrip())}


class LogRateLimiter:
    """Counts repeated events, and decides when to log them.

    Args:
        loop: The event loop, which provides the clock.
        every_s: The minimum time between two reports of one key.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, every_s: float = EVERY_S) -> None:
        self._every_s = every_s
        self._loop = loop
        self._last: OrderedDict[Key, tuple[float, int]] = OrderedDict()

    def due(self, key: Key, count: int = 1, *, always: bool = False) -> int:
        """Add `count` events, and return the number to log now.

        The result is the total since the last report. It is 0 if that report was too recent, unless `always` is set.
        """
        now = self._loop.time()
        last, held = self._last.pop(key, (float("-inf"), 0))
        held += count
        ready = always or now - last >= self._every_s
        self._last[key] = (now, 0) if ready else (last, held)
        if len(self._last) > REMEMBER:
            self._last.popitem(last=False)
        return held if ready else 0

    def once(self, key: Key) -> bool:
        """Return True only for the first call with this key."""
        first = key not in self._last
        self._last[key] = (float("inf"), 0)
        return first
