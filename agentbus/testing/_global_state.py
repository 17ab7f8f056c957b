"""Changes for a run that are undone after it: the global `random`, the garbage collector, structlog's output."""

from __future__ import annotations

import gc
import random
from collections.abc import Callable, Generator, MutableMapping
from contextlib import contextmanager
from typing import Any, NoReturn

import structlog

LogEntry = MutableMapping[str, Any]


@contextmanager
def isolated(seed: int, on_log: Callable[[LogEntry], None]) -> Generator[None]:
    """Seed `random`, redirect structlog's output to `on_log`, and collect garbage at the end. All is undone on exit.

    Automatic garbage collection is disabled inside the block. Its timing depends on what the process did earlier, and
    finalizers have visible effects, such as the task that closes an abandoned async generator. Existing objects are
    frozen during the block, and all objects are unfrozen afterwards.
    """
    state = random.getstate()
    random.seed(seed)
    collecting = gc.isenabled()
    gc.disable()
    gc.freeze()
    restore_logs = _redirect(on_log)
    try:
        yield
        gc.collect()
    finally:
        restore_logs()
        gc.unfreeze()
        if collecting:
            gc.enable()
        random.setstate(state)


def _redirect(on_log: Callable[[LogEntry], None]) -> Callable[[], None]:
    """Make `on_log` structlog's only processor. The list is changed in place, because cached loggers refer to it."""

    def take(_: object, method: str, entry: LogEntry) -> NoReturn:
        entry.setdefault("level", "error" if method == "exception" else method)
        on_log(entry)
        raise structlog.DropEvent

    configured = structlog.is_configured()
    processors = structlog.get_config()["processors"]
    if not isinstance(processors, list):
        structlog.configure(processors=[take])
        return lambda: structlog.configure(processors=processors)
    before = list[Any](processors)  # pyright: ignore[reportUnknownArgumentType]
    processors[:] = [take]
    structlog.configure(processors=processors)  # pyright: ignore[reportUnknownArgumentType]

    def restore() -> None:
        processors[:] = before
        if not configured:
            structlog.reset_defaults()

    return restore
