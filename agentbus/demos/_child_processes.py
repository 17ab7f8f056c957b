"""Start, restart, signal and end the child processes of a demo, and leave none behind.

The parent supervises its children as systemd supervises services: a child that exits is restarted after a delay. Parent
and child exchange one JSON object per line on the child's standard input and output. The demo can therefore inject
faults and observe their effects even while the network is down. A child exits when its standard input closes or its
parent dies. `ChildProcesses` is the parent's side, and `ParentPipe` is the child's side.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Mapping, MutableMapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any, Self, cast

from agentbus._concurrency._platform import SIGKILL, terminate_self
from agentbus._concurrency._process import ChildProcess, read_pipe
from agentbus._concurrency._tasks import OwnedTasks, background, wait_for_event
from agentbus.transports.embedded._server_guardian import file_tail

RESTART_S = 1.0
"""Seconds from the exit of a process to its restart."""
END_S = 8.0
"""Seconds that a process gets to exit after SIGTERM."""
MAX_LIVES_WITHOUT_WORD = 3
"""A child is given up after it has exited this many times in a row without sending a line."""
TAIL = 1500
"""How many characters from the end of a log are shown."""

Command = Callable[[str], Sequence[str]]
EventCallback = Callable[[str, Mapping[str, Any]], None]
"""Receives a child's name and one of its messages.

`ChildProcesses` adds ``{"word": "started", "process": ...}`` and ``{"word": "ended", "status": ...}``.
"""


class MemberFailed(RuntimeError):
    """A child process does not stay up. The message names it, and shows the end of its log."""


class ChildProcesses:
    """Supervises the child processes of one run, and ends them all when its ``async with`` block ends.

    Args:
        command: returns the command line for a child's name.
        folder: receives one log file for each child.
        hear: receives the children's messages.
        restart_s: the seconds before a restart; None for no restarts.
        before_restart: is awaited with a child's name, instead of waiting for `restart_s`.

    Attributes:
        failed: a future that gets a `MemberFailed` error when a child is given up, or the error that has ended a
            child's supervision.
    """

    def __init__(
        self,
        command: Command,
        folder: Path,
        hear: EventCallback,
        *,
        restart_s: float | None = RESTART_S,
        before_restart: Callable[[str], Awaitable[object]] | None = None,
    ) -> None:
        self._command = command
        self._folder = folder
        self._hear = hear
        self._restart_s = restart_s
        self._before_restart = before_restart
        self._running: dict[str, ChildProcess] = {}
        self._inputs: dict[str, asyncio.WriteTransport] = {}
        self._tasks = OwnedTasks()
        self._over = asyncio.Event()
        self.failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.end()

    def start(self, name: str) -> None:
        """Start a child, and restart it whenever it exits."""
        self._tasks.spawn(self._keep(name), f"keep {name}", expected=MemberFailed, on_failure=self.fail)

    def fail(self, error: BaseException) -> None:
        """Set the error of `failed`, unless it has one."""
        if not self.failed.done():
            self.failed.set_exception(error)

    def process(self, name: str) -> int | None:
        """Return a child's process id, or None while it is not running."""
        child = self._running.get(name)
        return None if child is None else child.pid

    def kill(self, name: str) -> None:
        """Kill a child with SIGKILL."""
        self._signal(name, SIGKILL)

    def stop(self, name: str) -> None:
        """Freeze a child with SIGSTOP."""
        self._signal(name, signal.SIGSTOP)

    def go_on(self, name: str) -> None:
        """Resume a frozen child with SIGCONT."""
        self._signal(name, signal.SIGCONT)

    def tell(self, name: str, word: str, **facts: Any) -> None:
        """Send a message to a child. The message is dropped if the child is not running."""
        if (pipe := self._inputs.get(name)) is not None and not pipe.is_closing():
            pipe.write(json.dumps({"word": word, **facts}).encode() + b"\n")

    def tail(self, name: str) -> str:
        """Return the end of a child's log."""
        return file_tail(self._log(name))[-TAIL:]

    async def supervise(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work`. If a child process is given up first, cancel `work` and raise `MemberFailed`."""
        async with background(work, "work", expected=Exception) as task:
            await asyncio.wait([task, self.failed], return_when=asyncio.FIRST_COMPLETED)
            if self.failed.done():
                self.failed.result()
            await task

    async def end(self) -> None:
        """Send SIGTERM to all children, and kill those that have not exited after `END_S`."""
        self._over.set()
        for child in self._running.values():
            child.terminate()
        if self._tasks:
            await asyncio.wait(self._tasks)
        if self.failed.done():
            self.failed.exception()  # marks the error as retrieved
        else:
            self.failed.cancel()

    # -- inside ----------------------------------------------------------------------------------------------------

    def _signal(self, name: str, number: int) -> None:
        if name in self._running:
            self._running[name].send_signal(number)

    async def _keep(self, name: str) -> None:
        silent = 0
        while not self._over.is_set():
            line_count = await self._live(name)
            if self._restart_s is None:
                return
            silent = 0 if line_count else silent + 1
            if silent == MAX_LIVES_WITHOUT_WORD:
                raise MemberFailed(f"{name} ended {silent} times before it was up. Its log ends:\n{self.tail(name)}")
            if self._before_restart is None:
                await wait_for_event(self._over, self._restart_s)
            else:
                await self._before_restart(name)

    async def _live(self, name: str) -> int:
        """Run a child until it exits, and return how many lines it has sent."""
        loop, command, line_count = asyncio.get_running_loop(), self._command(name), 0
        with self._log(name).open("ab") as log:
            child = ChildProcess.start(command, stop_s=END_S, stdin=PIPE, stdout=PIPE, stderr=log, env=environment())
        self._running[name] = child
        try:
            async with child, read_pipe(child.stdout) as lines:
                self._inputs[name], _ = await loop.connect_write_pipe(asyncio.Protocol, child.stdin)
                with closing(self._inputs[name]):
                    self._hear(name, {"word": "started", "process": child.pid})
                    async for line in lines:
                        line_count += 1
                        self._hear_line(name, line)
                    status = await child.wait()
        finally:
            del self._running[name]
        self._hear(name, {"word": "ended", "status": status})
        return line_count

    def _hear_line(self, name: str, line: bytes) -> None:
        with suppress(ValueError):  # Lines that are not JSON are not meant for the parent.
            facts: object = json.loads(line)
            if isinstance(facts, dict) and "word" in facts:
                self._hear(name, cast("dict[str, Any]", facts))

    def _log(self, name: str) -> Path:
        return self._folder / f"{name}.log"


RESTART_WITHIN_S = 1.0
"""Seconds that a child gets for a clean exit when it must restart."""
RESTARTED = 3
"""The exit status of a child that took longer than that."""


class ParentPipe:
    """A child's connection to the demo that started it.

    Args:
        name: the name by which the demo knows this child.
    """

    def __init__(self, name: str) -> None:
        self.name = name

    def tell(self, word: str, **facts: Any) -> None:
        """Send a message to the demo."""
        with suppress(OSError):  # The parent has exited, so this process is about to end too.
            os.write(sys.stdout.fileno(), json.dumps({"word": word, **facts}).encode() + b"\n")

    def read_log(self, logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        """Report to the demo which shards this process releases, and why. This is a structlog processor."""
        if event.get("event") == "shard put down":
            self.tell("put down", shard=event["shard"], reason=event["reason"])
        return event

    def restart(self, agent: str, reason: str) -> None:
        """End this process, cleanly if that is possible within `RESTART_WITHIN_S`, so that the demo restarts it."""
        self.tell("restarting", reason=reason)
        hard = threading.Timer(RESTART_WITHIN_S, os._exit, (RESTARTED,))
        hard.daemon = True
        hard.start()
        terminate_self()

    async def listen(self, hear: Callable[[Mapping[str, Any]], None] = lambda _: None) -> None:
        """Pass the demo's messages to `hear` until the pipe closes, and then send SIGTERM to this process."""
        async with read_pipe(sys.stdin) as lines:
            async for line in lines:
                hear(json.loads(line))
        terminate_self()


def environment() -> dict[str, str]:
    """Return the environment for a child.

    The child gets this process's import path regardless of the working directory, and computes in a single thread,
    because all children share the CPU cores.
    """
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(sys.path),
        "PYTHONSAFEPATH": "1",
        "OPENBLAS_NUM_THREADS": "1",
        "OMP_NUM_THREADS": "1",
    }
