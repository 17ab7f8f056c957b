"""The command in a process of its own that has nothing to import: each is forked from one that has done so.

`start` speaks to that one over a socket. Each command has its own standard streams, folder, environment and signals, as
any other process; what it needs beyond `NEEDED` it imports itself.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from pathlib import Path

NEEDED = (
    "agentbus.cli",
    "agentbus.runtime._node",
    "agentbus.observability._log_setup",
    "agentbus.runtime._run_entry_point",
    "agentbus.security",
    "agentbus.security.realm._operator_folder",
    "agentbus.transports.memory",
    "agentbus.transports.nats",
    "agentbus.transports.server",
)
"""What commands spend most of their time on importing. No generated types but agentbus' own: some commands look for
those that they know."""


# The process that forks.


def main(descriptor: int) -> int:
    """Forks for each request, until nobody can make one any more. Returns in each command, too, with its status."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a Ctrl-C is for the tests, and they end it
    for name in NEEDED:
        import_module(name)
    gc.freeze()  # so that no command copies the memory of all that is imported
    connection = socket.socket(fileno=descriptor)
    while True:
        _, given, _, _ = socket.recv_fds(connection, 1, 5)
        if not given:
            return 0
        if os.fork() == 0:
            connection.close()
            return _command(*given)
        for each in given:
            os.close(each)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _command(request: int, stdin: int, stdout: int, stderr: int, told: int) -> int:
    """Forks once more, to tell the command's process id and then its status, however it ends."""
    if child := os.fork():
        for each in (request, stdin, stdout, stderr):
            os.close(each)
        os.write(told, b"%d\n" % child)
        os.write(told, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        os._exit(0)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with open(request) as file:
        wanted = json.load(file)
    for number, each in enumerate((stdin, stdout, stderr)):
        os.dup2(each, number)
    for each in (stdin, stdout, stderr, told):
        os.close(each)
    os.chdir(wanted["cwd"])
    os.environ.clear()
    os.environ.update(wanted["environment"])
    sys.path[0] = wanted["cwd"]
    sys.argv = ["agentbus", *wanted["words"]]
    sys.stdin, sys.stdout, sys.stderr = open(0), open(1, "w"), open(2, "w")  # noqa: SIM115 - for the process's life
    from agentbus.cli import main as agentbus

    return agentbus()


# The tests.


@cache
def _ready() -> socket.socket:
    """How to ask the process that forks; it is started with the first command, and ends with the tests."""
    ours, theirs = socket.socketpair()
    code = "import sys; from tests.cli.forked import main; sys.exit(main(int(sys.argv[1])))"
    with theirs:
        words = [sys.executable, "-c", code, str(theirs.fileno())]
        process = subprocess.Popen(words, cwd=Path(__file__).resolve().parents[2], pass_fds=(theirs.fileno(),))

    def end() -> None:
        ours.close()
        process.wait()

    atexit.register(end)
    return ours


class Forked:
    """A command that runs or has run. As much of `asyncio.subprocess.Process` as the tests use."""

    stdin = None

    def __init__(self) -> None:
        self.pid = 0
        self.returncode: int | None = None
        self.stdout: asyncio.StreamReader | None = None
        self.stderr: asyncio.StreamReader | None = None
        self._wires: list[asyncio.BaseTransport] = []
        self._ending: asyncio.Task[None]

    async def begin(self, told: int, stdout: int | None, stderr: int) -> None:
        self.stdout = None if stdout is None else await self._reader(stdout)
        self.stderr = await self._reader(stderr)
        statements = await self._reader(told)
        self.pid = int(await statements.readline())
        self._ending = asyncio.create_task(self._end(statements))

    async def _reader(self, descriptor: int) -> asyncio.StreamReader:
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        wire, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, os.fdopen(descriptor, "rb"))
        self._wires.append(wire)
        return reader

    async def _end(self, statements: asyncio.StreamReader) -> None:
        self.returncode = int(await statements.readline())

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    async def wait(self) -> int:
        await asyncio.shield(self._ending)
        assert self.returncode is not None
        return self.returncode

    async def communicate(self, _: bytes | None = None) -> tuple[bytes, bytes]:
        """What it still writes, until it has ended."""
        assert self.stderr is not None
        out, err = await asyncio.gather(self.stdout.read() if self.stdout else _nothing(), self.stderr.read())
        await self.wait()
        self.close()
        return out, err

    def close(self) -> None:
        for wire in self._wires:
            wire.close()


async def _nothing() -> bytes:
    return b""


async def start(
    words: tuple[str, ...],
    *,
    cwd: Path,
    environment: Mapping[str, str],
    stdin: bytes = b"",
    stdout: int = asyncio.subprocess.PIPE,
) -> Forked:
    """Starts the command with these words."""
    with tempfile.TemporaryFile() as request, tempfile.TemporaryFile() as given:
        request.write(json.dumps({"words": words, "cwd": str(cwd), "environment": dict(environment)}).encode())
        given.write(stdin)
        for file in (request, given):
            file.seek(0)
        told, tells = os.pipe()
        err, errs = os.pipe()
        out, outs = os.pipe() if stdout == asyncio.subprocess.PIPE else (None, stdout)
        try:
            socket.send_fds(_ready(), [b"x"], [request.fileno(), given.fileno(), outs, errs, tells])
        finally:
            for each in (tells, errs) if out is None else (tells, errs, outs):
                os.close(each)
    command = Forked()
    await command.begin(told, out, err)
    return command
