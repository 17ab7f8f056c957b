"""Starts the servers, workers and clients, none of which outlives the benchmark."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from agentbus.testing._nats_cluster import free_ports

from .._harness.processes import ROOT, Child, child
from .client import LIFETIME_S

PACKAGE = "bench.task_queues"
CELERY = (
    f"celery -q -A {PACKAGE}.celery_side worker --pool solo --loglevel ERROR"
    " --without-gossip --without-mingle --without-heartbeat"
)
DRAMATIQ = f"dramatiq {PACKAGE}.dramatiq_side --threads 1 --skip-logging"
GUARD = '"$@" & read _; kill -KILL 0'
"""A shell script that runs a program, and kills its own process group when stdin is closed."""


@asynccontextmanager
async def program(*command: str) -> AsyncGenerator[int]:
    """Run a program in a new process group, and yield the group's id."""
    process = await asyncio.create_subprocess_exec(
        *("sh", "-c", GUARD, "sh", *command),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        cwd=ROOT,
        process_group=0,
    )
    try:
        yield process.pid
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def start_server(stack: AsyncExitStack, *command: str) -> str:
    """Start nats-server or Redis, and return its address when it accepts connections.

    Both servers stay in this session, because Linux gives each session a separate share of the CPU.
    """
    (port,) = free_ports(1)
    await stack.enter_async_context(program(*command, "--port", str(port)))
    async with asyncio.timeout(30):
        while True:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", port)
            except OSError:
                await asyncio.sleep(0.05)
            else:
                writer.close()
                return f"127.0.0.1:{port}"


async def start_child(
    stack: AsyncExitStack, target: str, python: str = sys.executable, packages: Path = ROOT, **options: object
) -> Child:
    process = await stack.enter_async_context(
        child(f"{PACKAGE}.{target}", options, python=python, deadline_s=LIFETIME_S, packages=packages)
    )
    stack.push_async_callback(process.kill)
    await process.expect("ready")
    return process
