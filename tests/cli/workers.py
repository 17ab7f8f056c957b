"""Helpers for tests of ``agentbus run --workers`` and ``--reload``, which start real processes."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
from contextlib import asynccontextmanager, suppress
from urllib.request import ProxyHandler, Request, build_opener

from harness.waiting import until
from tests.cli.commands import environment, start

WAIT_S = 120.0


class Command:
    """A running command, and the lines that it and its children have logged."""

    def __init__(self, process):
        self.process, self.lines = process, []
        self.reading = asyncio.create_task(self._read())

    async def _read(self):
        async for line in self.process.stderr:
            self.lines.append(line.decode())

    def logged(self, event):
        entries = (json.loads(line) for line in self.lines if line.startswith("{"))
        return [entry for entry in entries if entry.get("event") == event]

    async def expect(self, event, count=1):
        """Return the entries of an event as soon as there are `count` of them."""
        with suppress(TimeoutError):
            await until(lambda: len(self.logged(event)) >= count or self.reading.done(), within_s=WAIT_S)
        assert len(self.logged(event)) >= count, "".join(self.lines)
        return self.logged(event)

    async def workers(self, count=2):
        """Return the newest process id of each worker, after `count` starts."""
        return {entry["worker"]: entry["pid"] for entry in await self.expect("worker started", count)}

    async def ended(self):
        """Return the exit status. Standard error closes only when the last child has ended."""
        async with asyncio.timeout(WAIT_S):
            await asyncio.shield(self.reading)
            return await self.process.wait()


@asynccontextmanager
async def command(*words, cwd, **variables):
    env = environment(AGENTBUS_HOME=str(cwd / "home"), **variables)
    options = {"env": env, "stdout": subprocess.DEVNULL, "start_new_session": True}
    running = Command(await start("-m", "agentbus", "run", *words, cwd=cwd, **options))
    try:
        yield running
    finally:
        if not running.reading.done():
            with suppress(ProcessLookupError):
                os.killpg(running.process.pid, signal.SIGKILL)
        await running.ended()


async def fetch(url, body=None):
    """Return the body of a GET, or of a POST with JSON. Each call opens a new connection."""

    def read():
        data = None if body is None else json.dumps(body).encode()
        request = Request(url, data, {"Content-Type": "application/json"} if data else {})
        with build_opener(ProxyHandler({})).open(request, timeout=WAIT_S) as reply:
            return reply.read().decode()

    return await asyncio.to_thread(read)
