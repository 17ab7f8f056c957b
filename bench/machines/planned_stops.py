"""Start a cluster on loopback, replace its workers and restart its servers under load, and stop it."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from agentbus._concurrency._process import ChildProcess
from harness.nats_server import free_cluster_port
from harness.waiting import poll_until

from .._harness.checkout import extract
from ..partitions.network import RunFailed
from . import mixed_work
from .figures import show
from .manual import ROOT
from .stop_figures import Outcomes, Phase, Record, distinct, warnings_in

SERVERS = (1, 2, 3)
STOP_S = 60.0
SETTLE_S = 5.0
"""How long the load continues at the end of a phase, so that late effects count for that phase."""


@dataclass(frozen=True, slots=True)
class Command:
    """A running agentbus command, and the file with its output."""

    process: ChildProcess
    log: Path

    async def until_logged(self, text: str) -> None:
        with suppress(TimeoutError):
            await poll_until(lambda: text in self.log.read_text("utf-8") or not self.process.running)
        if text not in self.log.read_text("utf-8"):
            raise RunFailed(f"a command has not logged {text!r}. See {self.log}.")

    async def output(self) -> str:
        """Wait for the command's end. Raises `RunFailed` if its status is not 0."""
        if status := await self.process.wait():
            raise RunFailed(f"a command ended with status {status}. See {self.log}.")
        return self.log.read_text("utf-8")

    async def stop(self) -> None:
        self.process.terminate()
        await self.output()


class Installation:
    """The processes of one run, which use the package in `source`. `stack` ends those that are left over."""

    def __init__(self, source: Path, folder: Path, options: Namespace, stack: AsyncExitStack) -> None:
        self._folder = folder
        self._options = options
        self._stack = stack
        self._variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "PYTHONPATH": f"{source}{os.pathsep}{ROOT}"}
        self._token = ""
        self._commands = 0
        self._lines_read: dict[Path, int] = {}  # for the log of each service
        self._servers: dict[int, Command] = {}
        self._workers: list[Command] = []
        self._clients: list[Command] = []  # The last one is the caller.

    async def start(self) -> None:
        """Start the servers and the workers at the same time, as an orchestrator does, and then the clients."""
        port = free_cluster_port()
        await self._run(f"realm init prod --cluster 3 --host 127.0.0.1 --port {port} --entity accounts")
        self._token = (await self._run("realm join-token prod --agent=*")).split()[0]
        self._servers = {number: await self._start_server(number) for number in SERVERS}
        self._workers = list(await asyncio.gather(*(self._start_worker() for _ in range(mixed_work.WORKERS))))
        await self._until_current()
        if self._options.web:
            await self._start_web()
        (self._folder / mixed_work.SENDING).touch()
        self._clients.append(await self._start_node("caller", f"{mixed_work.__name__}:Caller"))
        await asyncio.sleep(SETTLE_S)

    async def deploy(self) -> None:
        """Stop an old worker whenever a new one is ready. As in Kubernetes, the next one starts during that stop."""
        stopping: list[Command] = []
        for _ in range(self._options.deployments * mixed_work.WORKERS):
            self._workers.append(await self._start_worker())
            stopping.append(self._workers.pop(0))
            stopping[-1].process.terminate()
        await asyncio.gather(*(worker.stop() for worker in stopping))
        await asyncio.sleep(SETTLE_S)

    async def restart_servers(self) -> None:
        for number in SERVERS * self._options.restarts:
            await self._servers[number].stop()
            self._servers[number] = await self._start_server(number)
            await self._servers[number].until_logged("Server is ready")
            await self._until_current()
        await asyncio.sleep(SETTLE_S)

    async def stop(self) -> None:
        """Let the work end. Then stop all clients, all workers and all servers."""
        (self._folder / mixed_work.SENDING).unlink()
        await self._clients[-1].until_logged(mixed_work.FINISHED)
        with suppress(TimeoutError):  # The figures count the work that remains as failed.
            await poll_until(lambda: self.outcomes().all_handled(), STOP_S, 2.0)
        for commands in (self._clients, self._workers, self._servers.values()):
            await asyncio.gather(*(command.stop() for command in commands))

    def outcomes(self) -> Outcomes:
        lines = (line for path in self._folder.glob("*.records") for line in _complete_lines(path))
        return Outcomes([Record(**json.loads(line)) for line in lines])

    def new_warnings(self) -> list[str]:
        """Return the warnings and errors since the previous call."""
        found: list[str] = []
        for log, known in self._lines_read.items():
            lines = _complete_lines(log)
            found += (f"{log.stem.partition('-')[2]}: {text}" for text in warnings_in(lines[known:]))
            self._lines_read[log] = len(lines)
        return found

    async def _start_web(self) -> None:
        await self._run("identity enroll dashboard.id --realm-dir prod --node dashboard --role operator --valid 365d")
        await self._run("identity enroll gateway.id --realm-dir prod --node gateway --agent gateway --gateway")
        for name, arguments in (("dashboard", ""), ("gateway", "worker")):
            self._clients.append(await self._start_service(name, f"{name} {arguments} --port 0 --identity {name}.id"))
            await self._clients[-1].until_logged("http://")

    async def _until_current(self) -> None:
        """Wait for ``agentbus cluster``, as the manual demands before the next server may stop."""

        async def is_current() -> bool:
            return await (await self._launch("cluster", "cluster prod")).process.wait() == 0

        try:
            await poll_until(is_current, poll_s=1.0)
        except TimeoutError:
            raise RunFailed(f"the replicas have not caught up. See the logs in {self._folder}.") from None

    async def _start_server(self, number: int) -> Command:
        return await self._start_service("server", f"server prod/127.0.0.1-{number}.server")

    async def _start_worker(self) -> Command:
        agents = " ".join(f"{mixed_work.__name__}:{agent}" for agent in ("Worker", "Accounts", "Till"))
        return await self._start_node("worker", f"{agents} {self._options.run_options}")

    async def _start_node(self, name: str, arguments: str) -> Command:
        arguments = f"run {arguments} --node-name {name}{self._commands + 1}"
        command = await self._start_service(name, arguments, AGENTBUS_JOIN=self._token)
        await command.until_logged("node started")
        return command

    async def _start_service(self, name: str, arguments: str, **variables: str) -> Command:
        command = await self._launch(name, arguments, **variables)
        self._lines_read[command.log] = 0
        return command

    async def _run(self, arguments: str) -> str:
        return await (await self._launch("operator", arguments)).output()

    async def _launch(self, name: str, arguments: str, **variables: str) -> Command:
        self._commands += 1
        log = self._folder / f"{self._commands:03}-{name}.log"
        words = [sys.executable, "-m", "agentbus", *shlex.split(arguments)]
        with log.open("ab") as file:
            process = ChildProcess.start(
                words, stop_s=STOP_S, cwd=self._folder, env=self._variables | variables, stdout=file, stderr=file
            )
        return Command(await self._stack.enter_async_context(process), log)


def _complete_lines(path: Path) -> list[str]:
    return path.read_text("utf-8").split("\n")[:-1]


async def _measure(version: str, source: Path, options: Namespace) -> bool:
    folder = Path(tempfile.mkdtemp(prefix="agentbus-stops-"))
    print(f"\nThe logs and records of {version} are in {folder}.", flush=True)
    phases: list[Phase] = []
    async with AsyncExitStack() as stack:
        installation = Installation(source, folder, options, stack)
        steps: dict[str, Callable[[], Awaitable[None]]] = {
            "the first start": installation.start,
            f"rolling deployments ({options.deployments})": installation.deploy,
            f"rolling restarts of the servers ({options.restarts})": installation.restart_servers,
            "the stop": installation.stop,
        }
        for name, step in steps.items():
            start_s = phases[-1].end_s if phases else time.time()
            await step()
            phases.append(Phase(name, start_s, time.time(), installation.new_warnings()))
    outcomes = installation.outcomes()
    met = True
    for phase in phases:
        met &= show(f"{version}: {phase.name}", outcomes.figures(phase))
        for text, times in distinct([*outcomes.failures(phase), *outcomes.repetitions(phase), *phase.warnings]):
            print(f"  {times:6}  {text}")
    return met


def measure_planned_stops(options: Namespace) -> bool:
    """Print the figures, and return whether this version meets all targets. Raises `RunFailed`."""
    met = asyncio.run(_measure("this version", ROOT, options))
    if options.reference:
        with tempfile.TemporaryDirectory() as source:
            extract(options.reference, Path(source))
            asyncio.run(_measure(options.reference, Path(source), options))
    return met
