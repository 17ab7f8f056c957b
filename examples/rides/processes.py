"""Starts and stops the broker and the cabs' processes."""

from __future__ import annotations

import asyncio
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from signal import SIGKILL, SIGTERM
from tempfile import TemporaryDirectory
from typing import TextIO

from agentbus.errors import ServerFailed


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
async def broker(log: TextIO) -> AsyncGenerator[str]:
    """Run the bundled nats-server in a temporary folder, so that the till starts at zero, and yield its URL."""
    with TemporaryDirectory(prefix="rides-") as folder:
        server = await _start("agentbus", "server", "--data", folder, "--port", "0", stdout=PIPE, log=log)
        try:
            assert server.stdout is not None
            if not await server.stdout.readline():  # The command prints its address when it is ready.
                raise ServerFailed("the nats-server did not start")
            yield f"embedded://{folder}"
        finally:
            await _stop(server, SIGTERM)


class Fleet:
    """The processes of the cabs, by name. They write their logs to `log`."""

    def __init__(self, url: str, log: TextIO) -> None:
        self._url = url
        self._log = log
        self._processes: dict[str, Process] = {}

    async def start(self, name: str) -> None:
        """Start the process of a cab."""
        process = await _start("examples.rides.cab", name, "--url", self._url, stdout=DEVNULL, log=self._log)
        self._processes[name] = process

    def send(self, name: str, signal: int) -> None:
        """Send a signal to the process of a cab."""
        self._processes[name].send_signal(signal)

    async def wait(self, name: str) -> None:
        """Wait until the process of a cab has ended."""
        await self._processes[name].wait()

    async def aclose(self) -> None:
        """Kill all processes."""
        await asyncio.gather(*(_stop(process, SIGKILL) for process in self._processes.values()))
