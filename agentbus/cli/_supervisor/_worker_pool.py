"""The parent of the worker processes.

A worker that fails before it has started for the first time ends the command, as a single process would end. A worker
that dies later is restarted. With ``--heal``, a worker is also restarted if its node asks for it, or if it hangs. The
parent owns what must exist once: the listening sockets, the monitor's server and the renewal of a shared identity.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import socket
from argparse import Namespace
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Any

from agentbus._concurrency._backoff import backoff_s
from agentbus._concurrency._platform import SIGKILL
from agentbus._concurrency._tasks import cancel, cancel_and_wait, spawn
from agentbus._support._shared_listeners import open_listeners
from agentbus._support._subjects import check_name, worker_name
from agentbus.errors import ConfigurationError
from agentbus.observability._loggers import get_logger
from agentbus.runtime._node_identity_interface import IDENTITY_EXPIRED, resolve_realm_and_name
from agentbus.runtime._process_restart import RestartPauses
from agentbus.runtime._run_entry_point import until_stopped

from .._error_output import UsageError
from .._joining import child_environment
from .._output import record
from ._child_process import RELOAD_STOP_S, SupervisedProcess, is_whole_node, run_arguments, start_child
from ._watchdog import WorkerState, stack_of, until_hung

FIRST_PAUSE_S, MAX_PAUSE_S = 0.5, 30.0
HEALTHY_S = 60.0
"""After a worker has run for this long, the pauses start again at `FIRST_PAUSE_S`."""
STOP_S = 30.0
"""Seconds beyond the drain time after which a stopping worker is killed. `@on_stop` and lifespans run in this time."""
STATUS_S = 3.0
"""Seconds in which a worker must answer the monitor."""
ENDED_FROM_OUTSIDE = frozenset(
    status for number in (signal.SIGINT, signal.SIGTERM, SIGKILL) for status in (-number, 128 + number)
)
"""Exit statuses that say nothing about a worker's code, unlike those of an error or a segmentation fault."""


@dataclass(slots=True)
class _WorkerSlot:
    """One worker number, and the process that has it now.

    Attributes:
        agents: The names of the agents, once a process has started them.
        state: The phase of the current process. A worker that waits for its restart counts as starting.
        restart_reason: Why the node of the last process asked for a restart, or an empty string if it did not.
        start_s: The time limit of an agent that is starting in the running worker, or 0.
        hang: Why the last process was killed. The next process reports this, because the parent has no node.
    """

    number: int
    process: SupervisedProcess | None = None
    agents: list[str] | None = None
    restarts: int = 0
    state: WorkerState = "starting"
    restart_reason: str = ""
    start_s: float = 0.0
    hang: dict[str, str] | None = None


class WorkerPool:
    """Runs the workers of one ``agentbus run --workers`` or ``agentbus run --heal``.

    Raises:
        UsageError: The URL names a broker that processes cannot share.
        ConfigurationError: The node's name contradicts the identity.
    """

    def __init__(self, arguments: Namespace) -> None:
        url: str = arguments.url or ("" if arguments.identity else os.environ.get("AGENTBUS_URL", ""))
        workers: int = arguments.workers or 1
        if url.startswith("memory:") and workers > 1:
            raise UsageError("workers cannot share a memory:// broker. Use embedded:// or a nats:// URL")
        _, name = resolve_realm_and_name(arguments.identity, arguments.realm, arguments.node_name)
        self._arguments = arguments
        self._node = check_name(name or f"node-{os.getpid()}-{secrets.token_hex(4)}", "node")
        self._slots = [_WorkerSlot(number) for number in range(1, workers + 1)]
        self._log = get_logger("agentbus.workers", realm=arguments.realm, node=self._node)
        self._resources = AsyncExitStack()
        self._listeners: dict[tuple[str, str, int], list[socket.socket]] = {}
        self._monitors: dict[tuple[str, int], str] = {}
        self._opening = asyncio.Lock()
        self._reporter: _WorkerSlot | None = None
        self._stopping = False
        self._status = 0

    async def run(self) -> int:
        """Run until a signal arrives or all workers have finished, and return the exit status."""
        await until_stopped(self._run(), "workers")
        return self._status

    async def _run(self) -> None:
        async with self._resources:
            if self._arguments.identity_file and not is_whole_node(self._arguments):
                from agentbus.security._worker_identity import renewing

                await self._resources.enter_async_context(renewing(self._arguments.identity_file, self._arguments.url))
            tasks = [spawn(self._keep_running(slot), "worker", expected=Exception) for slot in self._slots]
            try:
                for ended in asyncio.as_completed(tasks):
                    if status := await ended:
                        self._status = status
                        break
            finally:
                self._stopping = True
                await cancel_and_wait(*tasks)

    async def _keep_running(self, slot: _WorkerSlot) -> int:
        """Restart one worker until it has finished. Return the exit status for the command."""
        loop, failures, pauses = asyncio.get_running_loop(), 0, RestartPauses()
        while True:
            began_s = loop.time()
            try:
                status = await self._run_once(slot)
            except OSError as error:
                self._log.error("worker cannot be started", worker=slot.number, why=str(error))
                status = 1
            if status == 0:
                self._log.info("worker finished", worker=slot.number)
                slot.state = "finished"
                return 0
            if slot.agents is None and not slot.restart_reason and status not in ENDED_FROM_OUTSIDE:
                if self._reporter not in (None, slot):
                    return 0  # Another worker is reporting the error, and its exit ends the command.
                if status < 0:  # The worker could not report anything.
                    self._log.error("worker crashed at its start", worker=slot.number, why=signal.strsignal(-status))
                return status if status > 0 else 128 - status
            ran_s = loop.time() - began_s
            failures = 0 if ran_s >= HEALTHY_S else failures
            if slot.restart_reason:
                pause_s = pauses.next_s(ran_s)
                self._log.warning("worker restarts", worker=slot.number, why=slot.restart_reason, restart_in_s=pause_s)
            else:
                pause_s = backoff_s(failures, FIRST_PAUSE_S, MAX_PAUSE_S)
                failures += 1
                self._log.warning("worker died", worker=slot.number, status=status, restart_in_s=pause_s)
            await asyncio.sleep(pause_s)
            slot.restarts += 1

    async def _run_once(self, slot: _WorkerSlot) -> int:
        arguments, slot.restart_reason = self._arguments, ""
        name = self._node if is_whole_node(arguments) else worker_name(self._node, slot.number)
        words = run_arguments(arguments, node_name=name)
        stop_s = arguments.drain + (RELOAD_STOP_S if arguments.parent else STOP_S)
        async with start_child("worker", words, stop_s=stop_s, environment=child_environment(arguments)) as process:
            slot.process = process
            tasks = [spawn(self._serve(slot, process), "messages of a worker")]
            if arguments.heal:
                tasks.append(spawn(self._kill_if_hung(slot, process), "watchdog"))
            try:
                return await process.wait()
            finally:
                slot.process, slot.state, slot.start_s = None, "starting", 0.0
                cancel(*tasks)

    async def _kill_if_hung(self, slot: _WorkerSlot, process: SupervisedProcess) -> None:
        hang_s, stop_s = self._arguments.hang_timeout, self._arguments.drain + STOP_S
        why = await until_hung(process, lambda: slot.state, hang_s=hang_s, stop_s=stop_s, start_s=lambda: slot.start_s)
        stack, blocking = await stack_of(process)
        if slot.state == "running":
            unknown = "" if blocking else " It may have been frozen, or native code may have held the GIL."
            slot.hang = {"text": f"The process was killed, because {why}.{unknown}", **blocking}
        self._log.error("worker hangs, and is killed", worker=slot.number, pid=process.pid, why=why, stack=stack)
        process.kill()

    # -- messages of workers -------------------------------------------------------------------------------------------

    async def _serve(self, slot: _WorkerSlot, process: SupervisedProcess) -> None:
        while (message := await process.receive()) is not None:
            match message["kind"]:
                case "started":
                    self._started(slot, process, message["agents"])
                case "starts":
                    slot.start_s = message["limit_s"]
                case "stopping":
                    slot.state = "stopping" if slot.state == "running" else slot.state
                case "restart":
                    slot.restart_reason = message["why"]
                    process.reply()
                case "failed":
                    if slot.agents is None:
                        self._reporter = self._reporter or slot
                    process.reply(report=slot.agents is not None or self._reporter is slot)
                case "listen":
                    try:
                        process.reply(self._listen(message["agent"], message["host"], message["port"]), error="")
                    except (OSError, OverflowError) as error:
                        process.reply(error=str(error))
                case _:  # "monitor"
                    try:
                        process.reply(url=await self._monitor(message["host"], message["port"]), error="")
                    except ConfigurationError as error:
                        process.reply(error=str(error))

    def _started(self, slot: _WorkerSlot, process: SupervisedProcess, agents: list[str]) -> None:
        first, slot.agents, slot.state = slot.agents is None, agents, "running"
        self._log.info("worker started", worker=slot.number, pid=process.pid)
        if slot.hang is not None:
            process.ask(metrics=False, hang=slot.hang).cancel()
            slot.hang = None
        if first and self._arguments.json and not self.not_ready:
            record({"node": self._node, "realm": self._arguments.realm, "agents": agents, "workers": len(self._slots)})

    def _listen(self, agent: str, host: str, port: int) -> list[socket.socket]:
        """Return an agent's listening sockets. They stay open, so clients wait while a worker is restarted."""
        if (agent, host, port) not in self._listeners:
            sockets = self._listeners[agent, host, port] = open_listeners(host, port)
            for each in sockets:
                self._resources.enter_context(each)
        return self._listeners[agent, host, port]

    async def _monitor(self, host: str, port: int) -> str:
        """Start the monitor's server unless it runs, and return its URL."""
        from agentbus.monitoring._worker_metrics import pool_server

        async with self._opening:
            if (host, port) not in self._monitors:
                server = await self._resources.enter_async_context(pool_server(self, host, port))
                self._monitors[host, port] = server.url
                self._log.info("monitor listening", metrics=f"{server.url}/metrics")
            return self._monitors[host, port]

    # -- for the monitor -----------------------------------------------------------------------------------------------

    @property
    def not_ready(self) -> str:
        """Why the workers as a whole cannot take work, or an empty string."""
        if self._stopping:
            return "the workers are stopping"
        if self._arguments.identity_file and all(slot.state == "starting" for slot in self._slots):
            from agentbus.security._worker_identity import has_expired

            if has_expired(self._arguments.identity_file):  # No worker can start, so none can report this.
                return IDENTITY_EXPIRED
        return "the workers are starting" if any(slot.agents is None for slot in self._slots) else ""

    @property
    def restarts(self) -> list[int]:
        """How often each worker was restarted."""
        return [slot.restarts for slot in self._slots]

    @property
    def must_answer(self) -> list[int]:
        """The workers of which one must answer a liveness probe. It is empty while a worker is starting."""
        slots = [slot for slot in self._slots if slot.state != "finished"]
        return [] if any(slot.state == "starting" for slot in slots) else [slot.number for slot in slots]

    async def status_of(self, number: int, *, with_metrics: bool) -> dict[str, Any] | None:
        """Return a worker's answer (see `WorkerMetrics.status`), or None if it does not answer in time."""
        if (process := self._slots[number - 1].process) is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(STATUS_S):
                    return await process.ask(metrics=with_metrics)
        return None
