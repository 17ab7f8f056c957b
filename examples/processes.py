"""The broker, the child processes and the command line of the examples that inject faults."""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, redirect_stderr, suppress
from signal import SIGHUP, SIGINT, SIGKILL, SIGTERM
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import TextIO

from agentbus.errors import AgentBusError, ServerFailed
from agentbus.observability import configure

LIMIT_S = 120.0
"""Seconds after which a run counts as stuck."""


async def _start(module: str, *arguments: str, stdout: int, log: TextIO) -> Process:
    """Start a module in its own session, so that Ctrl-C reaches only this program, which then stops the module."""
    return await asyncio.create_subprocess_exec(
        sys.executable, "-m", module, *arguments, stdin=DEVNULL, stdout=stdout, stderr=log, start_new_session=True
    )


async def _stop(process: Process, signal: int) -> None:
    with suppress(ProcessLookupError):
        process.send_signal(signal)
    await process.communicate()


@asynccontextmanager
async def broker(name: str, log: TextIO) -> AsyncGenerator[str]:
    """Run the bundled nats-server in a temporary folder, so that each run starts empty, and yield its URL."""
    with TemporaryDirectory(prefix=f"{name}-") as folder:
        server = await _start("agentbus", "server", "--data", folder, "--port", "0", stdout=PIPE, log=log)
        try:
            assert server.stdout is not None
            if not await server.stdout.readline():  # The command prints its address when it is ready.
                raise ServerFailed("the nats-server did not start")
            yield f"embedded://{folder}"
        finally:
            await _stop(server, SIGTERM)


class Fleet:
    """Processes that run ``python -m MODULE NAME --url URL``, by name. They write their logs to `log`."""

    def __init__(self, module: str, url: str, log: TextIO) -> None:
        self._module = module
        self._url = url
        self._log = log
        self._processes: dict[str, Process] = {}

    async def start(self, name: str) -> None:
        """Start a process."""
        process = await _start(self._module, name, "--url", self._url, stdout=DEVNULL, log=self._log)
        self._processes[name] = process

    def send(self, name: str, signal: int) -> None:
        """Send a signal to a process."""
        self._processes[name].send_signal(signal)

    async def wait(self, name: str) -> None:
        """Wait until a process has ended."""
        await self._processes[name].wait()

    async def aclose(self) -> None:
        """Kill all processes."""
        await asyncio.gather(*(_stop(process, SIGKILL) for process in self._processes.values()))


def run_example(
    example: ModuleType, story: Callable[[TextIO], Awaitable[bool]], arguments: Sequence[str] | None = None
) -> int:
    """Run a story, which takes the log file and returns whether its results are right. Return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m {example.__name__}", description=example.__doc__)
    parser.add_argument("--log", default=os.devnull, metavar="FILE", help="append the logs of all processes to FILE")
    options = parser.parse_args(arguments)
    configure("info")
    try:
        with open(options.log, "a", buffering=1, encoding="utf-8") as log, redirect_stderr(log):
            return 0 if asyncio.run(_until_signal(story(log))) else 1
    except KeyboardInterrupt, asyncio.CancelledError:
        return 130
    except (AgentBusError, OSError, ExceptionGroup) as error:
        print(f"The run failed with {error!r}. Use --log FILE to see the logs.", file=sys.stderr)
        return 1


async def _until_signal(story: Awaitable[bool]) -> bool:
    task = asyncio.current_task()
    assert task is not None
    for signal in (SIGINT, SIGTERM, SIGHUP):  # The cancellation stops the child processes.
        asyncio.get_running_loop().add_signal_handler(signal, task.cancel)
    async with asyncio.timeout(LIMIT_S):
        return await story
