"""The commands that the runner sends to a child process, one word a line on standard input."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator

from .history import Recorder


async def commands(recorder: Recorder) -> AsyncGenerator[str]:
    """Yield each command until the input ends. A command is recorded as done when the caller asks for the next one."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async for line in reader:
        command = line.decode().strip()
        yield command
        recorder.note("done", command=command)
