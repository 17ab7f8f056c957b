"""What all demos need to run: a temporary folder, a clean stop on Ctrl-C, a screen and an exit status."""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.live import Live

from agentbus import AgentBusError
from agentbus._concurrency._platform import STOP_SIGNALS, add_signal_handler
from agentbus._concurrency._tasks import spawn

from ._child_processes import MemberFailed

FAILED, USAGE = 1, 2
"""The exit statuses of a failed run, and of wrong options or data."""
SERVER_EXIT_S = 30.0
"""Seconds that an embedded nats-server may take to end after its last client."""


class Stalled(RuntimeError):
    """A demo has made no progress for too long. The message says what it was waiting for."""


class SilentScreen:
    """The screen for ``--json``, which shows no progress."""

    def show(self, *_: Any, **__: Any) -> None:
        """Ignore an update."""


def open_console(pipe_width: int = 100) -> Console:
    """Return a console that is as wide as the terminal, or `pipe_width` characters wide without a terminal."""
    return Console(width=None if sys.stdout.isatty() else pipe_width, highlight=False)


@contextmanager
def open_screen[T](
    console: Console, *, json: bool, lines: T, live: Callable[[Live], T], **live_options: Any
) -> Generator[T | SilentScreen]:
    """Choose how to show progress: not at all for ``--json``, as a `live` table on a terminal, otherwise as `lines`."""
    if json:
        yield SilentScreen()
    elif not console.is_terminal:
        yield lines
    else:
        with Live(console=console, refresh_per_second=10, **live_options) as view:
            yield live(view)


def run_demo[T](name: str, work: Callable[[Path], Coroutine[Any, Any, T]], finish: Callable[[T], bool]) -> int:
    """Run a demo in a temporary folder, and return its exit status.

    Args:
        name: becomes part of the folder's name.
        work: runs the demo in the folder. Ctrl-C and SIGTERM cancel it.
        finish: prints the result of `work`, and returns whether the demo has succeeded.
    """
    folder = Path(tempfile.mkdtemp(prefix=f"agentbus-{name}-")).resolve()
    signals: list[int] = []
    try:
        result = asyncio.run(_cancel_on_signal(work(folder), signals))
    except asyncio.CancelledError:
        if not signals:
            raise
        return 128 + signals[0]
    except (AgentBusError, MemberFailed, Stalled) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return FAILED
    finally:
        _remove(folder)
    return 0 if finish(result) else FAILED


async def _cancel_on_signal[T](work: Coroutine[Any, Any, T], signals: list[int]) -> T:
    task = spawn(work, "demo", expected=Exception)

    def stop(number: int) -> None:
        signals.append(number)
        task.cancel()

    for number in STOP_SIGNALS:
        add_signal_handler(asyncio.get_running_loop(), number, stop)
    return await task


def _remove(folder: Path) -> None:
    """Remove the folder of a run. An embedded nats-server must end first, because it still writes there."""
    deadline = time.monotonic() + SERVER_EXIT_S
    while (folder / "server" / "address.json").exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    while folder.exists() and time.monotonic() < deadline:
        shutil.rmtree(folder, ignore_errors=True)
