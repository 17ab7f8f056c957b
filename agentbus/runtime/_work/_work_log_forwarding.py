"""Forwards the logs of a process of `Context.work` to its node, so that they appear as those of a thread do.

With each function, the node sends its log levels. The process sends each record of `logging` and each event of
structlog back over its socket, and the node passes them to its own handlers and processors.
"""

from __future__ import annotations

import importlib.util
import logging
import os
import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NamedTuple, cast

from ._work_exception_pickling import dumps, portable


class LogSettings(NamedTuple):
    """The logging configuration of the node's process.

    Attributes:
        levels: the levels that are set, by logger name.
        handled: the names of the loggers that have handlers.
        structlog: whether structlog is configured.
    """

    levels: dict[str, int]
    handled: frozenset[str]
    structlog: bool


def log_settings() -> LogSettings:
    """Returns the current logging configuration of this process."""
    known = [logging.root, *logging.root.manager.loggerDict.copy().values()]
    loggers = [logger for logger in known if isinstance(logger, logging.Logger)]
    structlog = sys.modules.get("structlog")
    return LogSettings(
        levels={logger.name: logger.level for logger in loggers if logger.level or logger is logging.root},
        handled=frozenset(logger.name for logger in loggers if logger.handlers),
        structlog=structlog is not None and structlog.is_configured(),
    )


def replay(payload: bytes) -> None:
    """Logs an entry that a process has sent. An entry that cannot be logged does not fail the function."""
    # Unpickling, log handlers and processors all run the program's own code, which may raise anything.
    with suppress(Exception):
        structlog_call, values = pickle.loads(payload)
        if structlog_call is not None:
            import structlog

            arguments, method = structlog_call
            getattr(structlog.get_logger(*arguments), method)(values.pop("event", None), **values)
            return
        error = cast("BaseException | None", values["exc_info"])
        record = logging.makeLogRecord({**values, "exc_info": None if error is None else (type(error), error, None)})
        logger = logging.getLogger(record.name)
        if logger.isEnabledFor(record.levelno):
            logger.handle(record)


class LogForwarder:
    """Forwards the logs of a worker process. Each process has one instance, which replaces
    `logging.Logger.callHandlers`.

    Args:
        send: sends an entry to the node. It raises `OSError` if the node has gone.
    """

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._settings = LogSettings({}, frozenset(), False)
        self._process = os.getpid()
        self._hooked = False
        locally = logging.Logger.callHandlers

        def call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
            if not self._forward_record(logger, record):
                locally(logger, record)

        logging.Logger.callHandlers = call_handlers  # pyright: ignore[reportAttributeAccessIssue]

    def apply(self, settings: LogSettings) -> None:
        """Adopts the node's settings."""
        if settings.levels != self._settings.levels:
            for name, level in (dict.fromkeys(self._settings.levels, logging.NOTSET) | settings.levels).items():
                logging.getLogger(name).setLevel(level)
        self._settings = settings
        if settings.structlog and not self._hooked:
            self._hooked = True
            sys.meta_path.insert(0, _AfterImport("structlog", self._configure))  # importing it eagerly would be slow
        if settings.structlog and (structlog := sys.modules.get("structlog")) is not None:
            self._configure(structlog)

    def _forward(self, entry: object) -> bool:
        if os.getpid() != self._process:  # a forked process shares the socket, and must not write to it
            return False
        try:
            self._send(dumps(entry))
        except OSError:
            return False
        return True

    def _forward_record(self, logger: logging.Logger, record: logging.LogRecord) -> bool:
        """Sends a record if the node has a handler for it. Returns whether it was sent."""
        chain, handled = list(_ancestors(logger)), self._settings.handled
        if not any(each.name in handled for each in chain):
            return False
        try:
            message = record.getMessage()
        except Exception:  # the local handlers report a wrong format string
            return False
        error = record.exc_info[1] if record.exc_info else None
        values = {**vars(record), "msg": message, "args": None, "exc_info": error}
        if not self._forward((None, {name: portable(value) for name, value in values.items()})):
            return False
        # Importing the program creates copies of the node's handlers here. Only the function's own handlers still run.
        for handler in (handler for each in chain if each.name not in handled for handler in each.handlers):
            if record.levelno >= handler.level:
                handler.handle(record)
        return True

    def _configure(self, structlog: Any) -> None:
        structlog.configure(
            processors=[structlog.contextvars.merge_contextvars, self._forward_event],
            wrapper_class=structlog.make_filtering_bound_logger(logging.NOTSET),
            logger_factory=_NamedLogger,
            cache_logger_on_first_use=False,
        )

    def _forward_event(self, logger: _NamedLogger, method: str, event: dict[str, Any]) -> Any:
        error: Any = event.get("exc_info")
        if error and not isinstance(error, BaseException):
            event["exc_info"] = sys.exception() if error is True else error[1]
        values = {name: portable(value) for name, value in event.items()}
        if not self._forward(((logger.arguments, method), values)):
            print(event, file=sys.stderr)  # noqa: T201 - the node cannot be reached
        raise sys.modules["structlog"].DropEvent


class _NamedLogger:
    """Remembers the arguments of ``structlog.get_logger``."""

    def __init__(self, *arguments: object) -> None:
        self.arguments = tuple(map(portable, arguments))


def _ancestors(logger: logging.Logger | None) -> Iterator[logging.Logger]:
    """The loggers whose handlers receive a record of `logger`."""
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


class _AfterImport:
    """An entry of `sys.meta_path` that calls a function once a module has been imported."""

    def __init__(self, name: str, then: Callable[[ModuleType], None]) -> None:
        self._name = name
        self._then = then
        self._searching = False

    def find_spec(self, fullname: str, path: object = None, target: object = None, /) -> ModuleSpec | None:
        if fullname != self._name or self._searching:
            return None
        self._searching = True
        try:
            spec = importlib.util.find_spec(fullname)
        finally:
            self._searching = False
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def exec_module(module: ModuleType) -> None:
                execute(module)
                if module.__name__ == fullname:
                    self._then(module)

            spec.loader.exec_module = exec_module
        return spec
