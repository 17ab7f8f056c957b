"""A fork server that starts programs without the cost of importing agentbus.

A new interpreter needs most of a second to import agentbus, and the tests start hundreds of programs. The server
imports `PRELOADED` once, and forks for each request that it receives on a socket. Each program has its own standard
streams, working directory, environment and signal handlers.

A test needs a new interpreter instead if it checks imports, interpreter options or the command line that `ps` shows.

This file is also the server's script, so it imports only the standard library at the top.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO, Any

PIPE = subprocess.PIPE
PRELOADED = (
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
"""The modules that most programs need. They must not define message types other than those of agentbus, because some
commands search all known types."""


# The server.


def serve(descriptor: int) -> int:
    """Fork for each request until the socket is closed. This function also returns in each program, with its status."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C stops the tests, which then stop the server.
    for name in PRELOADED:
        import_module(name)
    # The result of a test must not depend on how full this computer's disk is.
    vars(import_module("agentbus.runtime._store_reporter"))["low_space_warning"] = lambda _: ""
    gc.freeze()  # A collection would otherwise copy the shared memory pages into each program.
    connection = socket.socket(fileno=descriptor)
    while True:
        _, given, _, _ = socket.recv_fds(connection, 1, 5)
        if not given:
            connection.close()
            return 0
        if os.fork() == 0:
            connection.close()
            return _supervise(*given)
        for each in given:
            os.close(each)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _supervise(request: int, stdin: int, stdout: int, stderr: int, report: int) -> int:
    """Fork again, so that a parent can report the program's process id and its exit status."""
    if child := os.fork():
        for each in (request, stdin, stdout, stderr):
            os.close(each)
        os.write(report, b"%d\n" % child)
        os.write(report, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        os._exit(0)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with open(request) as file:
        wanted = json.load(file)
    for number, each in enumerate((stdin, stdout, stderr)):
        os.dup2(each, number)
    for each in (stdin, stdout, stderr, report):
        os.close(each)
    os.chdir(wanted["cwd"])
    os.environ.clear()
    os.environ.update(wanted["environment"])
    sys.path.insert(0, wanted["cwd"])
    # These streams stay open until the process exits. They do not own their descriptors, like Python's own streams.
    sys.stdin = open(0, closefd=False)  # noqa: SIM115
    sys.stdout = open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    return _execute(wanted["command"])


def _execute(command: list[str]) -> int:
    match command:
        case ["agentbus", *_]:
            from agentbus.cli import main

            sys.argv = command
            return main()
        case ["python", "-W", "error", *arguments]:
            warnings.simplefilter("error")
            return _execute(["python", *arguments])
        case ["python", "-m", module, *arguments]:
            sys.argv = [module, *arguments]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["python", "-c", code, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(code, {"__name__": "__main__"})
        case _:
            raise ValueError(f"The fork server cannot run {command}. Start a new interpreter instead.")
    return 0


# The client, which the tests use.


@cache
def _server(only_path: str | None) -> socket.socket:
    """Return the socket of a server, which starts with its first program and stops when the tests end."""
    ours, theirs = socket.socketpair()
    options = ["-P"] if only_path is None else ["-P", "-S"]
    environment = None if only_path is None else {**os.environ, "PYTHONPATH": only_path}
    with theirs:
        command = [sys.executable, *options, __file__, str(theirs.fileno())]
        process = subprocess.Popen(command, cwd=Path(__file__).parents[2], env=environment, pass_fds=[theirs.fileno()])

    def stop() -> None:
        ours.close()
        process.wait()

    atexit.register(stop)
    return ours


class Forked:
    """A forked program, with the part of `asyncio.subprocess.Process` that the tests use."""

    def __init__(self) -> None:
        self.pid = 0
        self.returncode: int | None = None
        self.stdin: asyncio.WriteTransport | None = None
        self.stdout: asyncio.StreamReader | None = None
        self.stderr: asyncio.StreamReader | None = None
        self._pipes: list[asyncio.BaseTransport] = []
        self._ending: asyncio.Task[None]

    async def connect(self, report: int, stdin: int | None, stdout: int | None, stderr: int | None, limit: int) -> None:
        """Take over this side's ends of the pipes, and wait for the process id."""
        if stdin is not None:
            self.stdin, _ = await asyncio.get_running_loop().connect_write_pipe(
                asyncio.Protocol, os.fdopen(stdin, "wb")
            )
        self.stdout = None if stdout is None else await self._reader(stdout, limit)
        self.stderr = None if stderr is None else await self._reader(stderr, limit)
        reports = await self._reader(report, limit)
        self.pid = int(await reports.readline())
        self._ending = asyncio.create_task(self._end(reports))

    async def _reader(self, descriptor: int, limit: int) -> asyncio.StreamReader:
        reader = asyncio.StreamReader(limit)
        protocol = asyncio.StreamReaderProtocol(reader)
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, os.fdopen(descriptor, "rb"))
        self._pipes.append(pipe)
        return reader

    async def _end(self, reports: asyncio.StreamReader) -> None:
        self.returncode = int(await reports.read())  # Reading to the end closes the pipe.
        if self.stdin is not None:
            self.stdin.close()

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
        """Wait for the program to exit, and return the rest of its stdout and stderr."""
        out, err = await asyncio.gather(_rest(self.stdout), _rest(self.stderr))
        await self.wait()
        self.close()
        return out, err

    def close(self) -> None:
        for pipe in self._pipes:
            pipe.close()


async def _rest(stream: asyncio.StreamReader | None) -> bytes:
    return b"" if stream is None else await stream.read()


async def start(
    command: Sequence[str],
    *,
    cwd: Path,
    env: Mapping[str, str],
    stdin: bytes | int = b"",
    stdout: int | IO[bytes] = PIPE,
    stderr: int | IO[bytes] = PIPE,
    limit: int = 1 << 16,
    only_path: str | None = None,
) -> Forked:
    """Start a program. The arguments are those of `asyncio.create_subprocess_exec`, except for the following ones.

    Args:
        command: ``agentbus ...``, ``python [-W error] -m MODULE ...`` or ``python [-W error] -c CODE ...``.
        env: The program's environment. Variables that Python reads at its start, such as PYTHONPATH, have no effect.
        stdin: The program's whole input, or `PIPE`.
        only_path: The program imports only from this search path, as with ``PYTHONPATH=... python -S``.
    """
    with contextlib.ExitStack() as sent:

        def file(content: bytes) -> int:
            made = sent.enter_context(tempfile.TemporaryFile())
            made.write(content)
            made.seek(0)
            return made.fileno()

        def output(target: int | IO[bytes]) -> tuple[Any, int]:
            if target != PIPE:
                return None, target if isinstance(target, int) else target.fileno()
            ours, theirs = os.pipe()
            sent.callback(os.close, theirs)
            return ours, theirs

        if isinstance(stdin, bytes):
            their_in, our_in = file(stdin), None
        else:
            their_in, our_in = os.pipe()
            sent.callback(os.close, their_in)
        (our_out, their_out), (our_err, their_err), (our_report, their_report) = map(output, (stdout, stderr, PIPE))
        request = file(json.dumps({"command": command, "cwd": str(cwd), "environment": dict(env)}).encode())
        socket.send_fds(_server(only_path), [b"x"], [request, their_in, their_out, their_err, their_report])
    process = Forked()
    await process.connect(our_report, our_in, our_out, our_err, limit)
    return process


def run(command: Sequence[str], *, timeout_s: float, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a program to its end, with the options of `start`. If it takes too long, kill it and fail."""

    async def finish() -> subprocess.CompletedProcess[str]:
        process = await start(command, **options)
        output = asyncio.create_task(process.communicate())
        try:
            in_time, _ = await asyncio.wait([output], timeout=timeout_s)
        finally:
            process.kill()
        out, err = (stream.decode() for stream in await output)
        assert in_time, f"{command} did not end within {timeout_s:g} s:\n{out}\n{err}"
        return subprocess.CompletedProcess(command, await process.wait(), out, err)

    # With a factory, the runner does not replace the thread's current event loop.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(finish())


if __name__ == "__main__":
    sys.exit(serve(int(sys.argv[1])))
