"""Functions that tests run by `ctx.work`: at the top of a module, so that a process finds them."""

from __future__ import annotations

import json
import logging
import os
import signal
import time
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path

SEEN: ContextVar[str] = ContextVar("seen", default="nothing")


class Own(Exception):
    """An error of the program's own."""


class Odd(Exception):
    """Can be pickled, and not read again."""

    def __init__(self, first: str, second: str) -> None:
        super().__init__(first + second)


def square(number: float) -> float:
    return number * number


def count(to: int) -> Iterator[int]:
    yield from range(to)


def fail() -> None:
    raise Own("as it is")


def fail_oddly() -> None:
    raise Odd("one", "two")


def seen() -> str:
    return SEEN.get()


def process_id() -> int:
    return os.getpid()


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def a_lock() -> object:
    import threading

    return threading.Lock()


def hold(folder: str, name: str) -> None:
    """Says that it runs until it is released or interrupted."""
    path = Path(folder)
    try:
        (path / f"{name}.runs").touch()
        while not (path / f"{name}.release").exists():
            time.sleep(0.001)
    finally:
        (path / f"{name}.over").touch()


async def asynchronous() -> None: ...


class Coded(Exception):
    """Its constructor builds the message, so that `pickle` would build it twice."""

    def __init__(self, code: int) -> None:
        super().__init__(f"code {code}")
        self.code = code


class Disk(OSError):
    def __init__(self, *, path: str) -> None:
        super().__init__(28, "full", path)


@dataclass(frozen=True, slots=True)
class Frozen(Exception):
    code: int


def error_of(kind: str) -> Exception:
    """An exception that `pickle` alone cannot send, or that has special rules there."""
    if kind == "json":
        return json.JSONDecodeError("no value", "{", 1)
    if kind == "group":
        return ExceptionGroup("two", [Coded(1), Odd("a", "b")])
    known = {"coded": Coded(413), "disk": Disk(path="/data"), "frozen": Frozen(7), "odd": Odd("a", "b")}
    return known.get(kind) or ModuleNotFoundError("no module", name=kind)


def fail_with(kind: str) -> None:
    raise error_of(kind) from KeyError("cause")


def fail_locally() -> None:
    class Local(Own):
        pass

    error = Local("as it is")
    error.lock = a_lock()
    raise error


def log_all() -> None:
    import structlog

    logger = logging.getLogger("pictures")
    logger.debug("hidden")
    logger.info("%d pictures", 3, extra={"lock": a_lock()})
    try:
        fail_with("coded")
    except Coded:
        logger.exception("not converted")
        structlog.get_logger().bind(size=2).exception("structured", count=3)
