"""Restarts the program after self-healing has stopped its node.

The process replaces itself with `os.execv`, so it keeps its process id and needs no supervisor. An environment variable
carries two values to the new program: the number of restarts, which makes the pauses grow, and the node's name, under
which the other nodes count its faults.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from contextlib import suppress
from dataclasses import dataclass

from .._concurrency._backoff import backoff_s
from .._concurrency._process import restart_program
from .._concurrency._tasks import wait_for_event
from ..errors import AgentStopped
from ..observability._loggers import get_logger
from ._shutdown_signals import on_signal

FIRST_PAUSE_S, MAX_PAUSE_S = 0.5, 60.0
HEALTHY_S = 600.0
"""After a node has run for this long, the pauses start again at `FIRST_PAUSE_S`."""
_VARIABLE = "AGENTBUS_RESTARTED"


class RestartRequested(AgentStopped):
    """Self-healing has stopped the node, which must be started again."""


@dataclass(slots=True)
class RestartPauses:
    """The growing pauses between the restarts of one node. `restarts` counts the recent restarts."""

    restarts: int = 0

    def next_s(self, ran_s: float) -> float:
        """Return the pause after a run of `ran_s` seconds."""
        self.restarts = 1 if ran_s >= HEALTHY_S else self.restarts + 1
        return backoff_s(self.restarts - 1, FIRST_PAUSE_S, MAX_PAUSE_S)


def _first_directory() -> str:
    """Return the directory in which the process started.

    The program may have left that directory before it imported this module. But at its start, Python has joined the
    directory to the relative path of a script, and has put the directory at the front of `sys.path` for ``-m``.
    """
    main = sys.modules.get("__main__")
    file: str = getattr(main, "__file__", None) or ""
    module: str = getattr(getattr(main, "__spec__", None), "name", "")
    if not module and sys.argv and file.endswith(script := os.sep + sys.argv[0]):
        return file.removesuffix(script) or os.sep
    with_m = module not in ("", "__main__") and not sys.flags.safe_path  # A folder or zip file runs as `__main__`.
    if with_m and sys.path and file == os.path.join(sys.path[0], *module.split(".")) + ".py":
        return sys.path[0]
    try:
        return os.getcwd()
    except OSError:
        return os.curdir


_FIRST_DIRECTORY = _first_directory()
"""The command line may contain relative paths, and the program may change its directory later."""
_FIRST_PID = os.getpid()


class ProcessRestart:
    """The restarts of this process.

    Attributes:
        node: the name that the node had before the last restart, or None in the first run.
    """

    def __init__(self) -> None:
        restarts, _, node = os.environ.pop(_VARIABLE, "").partition(":")  # child processes must not inherit it
        self.node = node or None
        self._pauses = RestartPauses(int(restarts) if restarts.isdecimal() else 0)
        self._began_s = time.monotonic()

    @property
    def possible(self) -> bool:
        """Whether the command line can start the program again.

        It cannot if the program came from standard input, or if the command line is that of a parent process.
        """
        multiprocessing = sys.modules.get("multiprocessing")
        if os.getpid() != _FIRST_PID or (multiprocessing is not None and multiprocessing.parent_process() is not None):
            return False
        return sys.argv[0] not in ("", "-") and bool(sys.executable)

    def restart(self, node: str, error: Exception) -> None:
        """Wait, and then replace this process with a new run of its program. Returns only after SIGTERM or SIGINT."""
        if not asyncio.run(self._pause(node, error)):
            return
        with suppress(OSError):
            os.chdir(_FIRST_DIRECTORY)
        restart_program({_VARIABLE: f"{self._pauses.restarts}:{node}"})

    async def _pause(self, node: str, error: Exception) -> bool:
        """Wait before a restart, and return False if a signal ends the wait.

        The default action of SIGTERM would not be enough. The program may have its own handler, and the first process
        of a container ignores a signal without a handler.
        """
        pause_s, signalled = self._pauses.next_s(time.monotonic() - self._began_s), asyncio.Event()
        unregister = on_signal(signalled.set)
        try:
            get_logger("agentbus", node=node).warning("the program restarts", why=str(error), in_s=pause_s)
            await wait_for_event(signalled, pause_s)
        finally:
            unregister()
        return not signalled.is_set()
