"""One worker process, which hosts its own copy of the agents on its own node."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
import threading
import traceback
from argparse import Namespace
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._socket_passing import PASSES_SOCKETS
from agentbus._support._shared_listeners import SharedListeners
from agentbus.agents._agent import Agent, has_one_holder
from agentbus.errors import AgentBusError, Closed, ConfigurationError
from agentbus.runtime._behaviors._program_exit import FAILED_WORK
from agentbus.runtime._lifecycle._lifecycle_hooks import RunningStarts
from agentbus.runtime._node import Node
from agentbus.runtime._problem_reporter import ProblemReporter
from agentbus.runtime._process_restart import RestartRequested
from agentbus.runtime._run_entry_point import host, on_best_loop
from agentbus.runtime._shutdown_signals import on_signal

from .._broker_connection import CommandNode
from .._error_output import UsageError
from ._child_process import is_whole_node
from ._parent_link import ParentLink

if TYPE_CHECKING:
    from agentbus.healing import Healing
    from agentbus.monitoring._worker_metrics import WorkerMetrics

SIGNALLED = 128 + signal.SIGTERM
"""The exit status after a stop signal. With status 0, the agents have finished, and the worker is not restarted."""
STACK_FRAMES = 12
"""The number of innermost frames that a hung worker reports."""


def check_agents(arguments: Namespace, named: Mapping[str, type[Agent] | Agent]) -> None:
    """Raise `UsageError` for the first agent that cannot run with these options."""
    if arguments.heal:
        _refuse_services(named)
    if (arguments.workers or 1) > 1:
        refuse_singletons(named)


def _refuse_services(named: Mapping[str, type[Agent] | Agent]) -> None:
    from agentbus._healing_services import SERVICE_NAMES

    for name, target in named.items():
        if target.__agentbus_service__:
            raise UsageError(
                f"--heal already hosts membership, detection and a healer. Remove {_called(name, target)}, or remove "
                "--heal and host all three services yourself"
            )
        if name in SERVICE_NAMES:
            raise UsageError(
                f"{_called(name, target)} has a name that --heal reserves for a service. Choose another with --name"
            )


def refuse_singletons(named: Mapping[str, type[Agent] | Agent]) -> None:
    """Raise `UsageError` for the first agent that must exist only once, and whose copies would not stand by."""
    for name, target in named.items():
        if (reason := target.__agentbus_singleton__) and not has_one_holder(target):
            remedy = "Run it in a process of its own, without --workers"
            if target.__agentbus_service__:
                remedy += ", or replace the self-healing services with --heal"
            elif not target.__agentbus_no_failover__:
                remedy += ", or set `singleton = True` in its class, so that the other workers stand by"
            raise UsageError(f"{_called(name, target)} must exist only once, because {reason}. {remedy}")


def _called(name: str, target: type[Agent] | Agent) -> str:
    kind = (target if isinstance(target, type) else type(target)).__name__
    return f"agent {name!r} ({kind})" if name else kind


def run_worker(
    arguments: Namespace,
    parent: ParentLink,
    make_agents: Callable[[], dict[str, Agent]],
    find_healing: Callable[[], bool | Healing],
) -> int:
    """Host the agents, and return the exit status."""
    try:
        agents, signals = make_agents(), list[bool]()
        on_best_loop(_host(arguments, parent, agents, find_healing(), lambda: signals.append(True)))
    except SystemExit as exited:
        if exited.code == 0 and hasattr(exited, FAILED_WORK) and (arguments.workers or 1) > 1:
            # With status 0, one message would end one worker after another, and none would be restarted.
            return _request_restart(parent, "a job or a durable handler called sys.exit(0)")
        raise
    except RestartRequested as error:
        return _request_restart(parent, str(error))
    except AgentBusError, ModuleNotFoundError:
        with suppress(Closed):
            if parent.call(kind="failed")[0]["report"]:  # All workers find the same mistake, and one reports it.
                raise
        return 1
    return SIGNALLED if signals else 0


def _request_restart(parent: ParentLink, why: str) -> int:
    """Ask the parent to restart this worker, even during its first start, and return the exit status."""
    with suppress(Closed):
        parent.call(kind="restart", why=why)
    return 1


class _WorkerNode(CommandNode):
    """A node that reports its shutdown to the parent's watchdog, because `@on_stop` may block the event loop."""

    watchdog: ParentLink | None = None

    async def _stop(self) -> None:
        if self.watchdog is not None:
            self.watchdog.send(kind="stopping")
        await super()._stop()


async def _host(
    arguments: Namespace,
    parent: ParentLink,
    agents: dict[str, Agent],
    healing: bool | Healing,
    signalled: Callable[[], None],
) -> None:
    def listen(agent: str, host_name: str, port: int) -> list[socket.socket]:
        reply, sockets = parent.call(kind="listen", agent=agent, host=host_name, port=port)
        if reply["error"]:
            raise OSError(reply["error"])
        return sockets

    SharedListeners.source = listen if PASSES_SOCKETS else None
    identity = arguments.identity
    if identity is not None and not is_whole_node(arguments):
        from agentbus.security._worker_identity import WorkerIdentity

        identity = WorkerIdentity.follow(arguments.identity_file)
    metrics = _replace_monitors(parent, agents)
    node = _WorkerNode(
        arguments.url,
        realm=arguments.realm,
        name=arguments.node_name,
        identity=identity,
        agents=agents,
        drain_s=arguments.drain,
        healing=healing,
    )
    parent.on_message = _answering(parent, node, metrics)
    node.watchdog = parent if arguments.heal else None

    def started() -> None:
        if arguments.heal:
            node.bus.shared(RunningStarts).on_change = lambda limit_s: parent.send(kind="starts", limit_s=limit_s)
        parent.send(kind="started", agents=list(node.cells))

    unregister = on_signal(signalled)
    try:
        await host(node, started)
    finally:
        unregister()


def _replace_monitors(parent: ParentLink, agents: dict[str, Agent]) -> WorkerMetrics | None:
    """Replace each `Monitor`, because the parent serves its routes for all workers."""
    if "agentbus.monitoring._monitor" not in sys.modules:
        return None
    from agentbus.monitoring._monitor import Monitor
    from agentbus.monitoring._worker_metrics import WorkerMetrics

    monitors = {name: agent for name, agent in agents.items() if isinstance(agent, Monitor)}
    for name, monitor in monitors.items():
        reply, _ = parent.call(kind="monitor", host=monitor._host, port=monitor._port)  # pyright: ignore[reportPrivateUsage]
        if reply["error"]:
            raise ConfigurationError(reply["error"])
        monitor.url = reply["url"]
        del agents[name]
    if not monitors:
        return None
    agents["(monitor)"] = metrics = WorkerMetrics()
    return metrics


def _answering(parent: ParentLink, node: Node, metrics: WorkerMetrics | None) -> Callable[[dict[str, Any]], None]:
    """Return the handler of the parent's queries. Only a query for the stack is answered outside the event loop."""
    loop, thread = asyncio.get_running_loop(), threading.get_ident()

    def answer(query: dict[str, Any]) -> None:
        if "hang" in query:
            node.bus.shared(ProblemReporter).killed_while_blocked(**query["hang"])
        status = {} if metrics is None else metrics.status(with_metrics=query["metrics"])
        parent.send(kind="status", id=query["id"], **status)

    def receive(query: dict[str, Any]) -> None:
        if "stack" in query:
            frame = sys._current_frames().get(thread)  # pyright: ignore[reportPrivateUsage]
            stack = traceback.format_stack(frame, STACK_FRAMES) if frame else ()
            blocking = node.bus.shared(ProblemReporter).blocking_code(thread)
            parent.send(kind="stack", id=query["id"], stack="".join(stack), blocking=blocking)
            return
        with suppress(RuntimeError):  # The event loop has ended.
            loop.call_soon_threadsafe(answer, query)

    return receive
