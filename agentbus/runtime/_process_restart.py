"""Restarts the program after self-healing has stopped its node.

The process replaces itself with `os.execv`, so it keeps its process id and needs no supervisor. An environment variable
carries two values to the new program: the number of restarts, which makes the pauses grow, and the node's name, under
which the other nodes count its faults.
"""

from __future__ import annotations

import logging
import os
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn

from .._backoff import backoff_s
from ..errors import AgentStopped
from ..observability._loggers import get_logger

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


def _working_directory() -> str:
    try:
        return os.getcwd()
    except OSError:
        return os.curdir


_FIRST_DIRECTORY = _working_directory()
"""The command line may contain relative paths, and the program may change its directory later."""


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
        """Whether the command line can start the program again. It cannot if the program came from standard input."""
        return sys.argv[0] not in ("", "-") and bool(sys.executable)

    def restart(self, node: str, error: Exception) -> NoReturn:
        """Wait, and then replace this process with a new run of its program."""
        pause_s = self._pauses.next_s(time.monotonic() - self._began_s)
        get_logger("agentbus", node=node).warning("the program restarts", why=str(error), in_s=pause_s)
        logging.shutdown()
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):  # the stream is missing or closed
                stream.flush()
        try:
            time.sleep(pause_s)
        except KeyboardInterrupt:
            sys.exit(0)
        os.environ[_VARIABLE] = f"{self._pauses.restarts}:{node}"
        with suppress(OSError):
            os.chdir(_FIRST_DIRECTORY)
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
