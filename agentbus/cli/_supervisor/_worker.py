"""One worker process, which hosts its own copy of the agents on a node with the name ``NODE--workerN``."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
from argparse import Namespace
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from agentbus._shared_listeners import SharedListeners
from agentbus._subjects import worker_number
from agentbus.agents._agent import Agent
from agentbus.errors import AgentBusError, Closed, ConfigurationError
from agentbus.runtime._node import Node
from agentbus.runtime._run_entry_point import host, on_best_loop
from agentbus.runtime._shutdown_signals import on_signal

from .._error_output import UsageError
from ._parent_link import ParentLink

if TYPE_CHECKING:
    from agentbus.monitoring._worker_metrics import WorkerMetrics

SIGNALLED = 128 + signal.SIGTERM
"""The exit status after a stop signal. With status 0, the agents have finished, and the worker is not restarted."""


def refuse_singletons(named: Mapping[str, type[Agent] | Agent]) -> None:
    """Raise `UsageError` for the first agent that must exist only once."""
    for name, target in named.items():
        if reason := target.__agentbus_singleton__:
            kind = (target if isinstance(target, type) else type(target)).__name__
            called = f"agent {name!r} ({kind})" if name else kind
            raise UsageError(
                f"{called} must exist only once, because {reason}. Run it in a process of its own, without --workers"
            )


def run_worker(arguments: Namespace, parent: ParentLink, make_agents: Callable[[], dict[str, Agent]]) -> int:
    """Host the agents, and return the exit status."""
    try:
        agents, signals = make_agents(), list[bool]()
        on_best_loop(_host(arguments, parent, agents, lambda: signals.append(True)))
    except (AgentBusError, ModuleNotFoundError):
        with suppress(Closed):
            if parent.call(kind="failed")[0]["report"]:  # All workers find the same mistake, and one reports it.
                raise
        return 1
    return SIGNALLED if signals else 0


async def _host(
    arguments: Namespace, parent: ParentLink, agents: dict[str, Agent], signalled: Callable[[], None]
) -> None:
    def listen(agent: str, host_name: str, port: int) -> list[socket.socket]:
        reply, sockets = parent.call(kind="listen", agent=agent, host=host_name, port=port)
        if reply["error"]:
            raise OSError(reply["error"])
        return sockets

    SharedListeners.source = listen
    identity = None
    if arguments.identity_file:
        from agentbus.security._worker_identity import WorkerIdentity

        identity = WorkerIdentity.follow(arguments.identity_file)
    _report_metrics(parent, agents)
    node = Node(
        arguments.url,
        realm=arguments.realm,
        name=arguments.node_name,
        identity=identity,
        agents=agents,
        drain_s=arguments.drain,
    )

    def started() -> None:
        if worker_number(node.name) == 1:
            _warn_of_keys(node)
        parent.send(kind="started", agents=list(node.cells))

    unregister = on_signal(signalled)
    try:
        await host(node, started)
    finally:
        unregister()


def _warn_of_keys(node: Node) -> None:
    """Workers start at the same moment, so they can miss one another in the usual check of ``key_scope``."""
    for name, cell in node.cells.items():
        for spec in cell.behaviors.rpc:
            if spec.key is not None and spec.key_scope is None:
                text = (
                    'key= holds only within each worker. Write key_scope="realm" to apply it across all workers, or '
                    'key_scope="node" to silence this warning'
                )
                node.log.warning(text, agent=name, behavior=spec.name)


def _report_metrics(parent: ParentLink, agents: dict[str, Agent]) -> None:
    """Replace each `Monitor`, because the parent serves its routes for all workers."""
    if "agentbus.monitoring._monitor" not in sys.modules:
        return
    from agentbus.monitoring._monitor import Monitor
    from agentbus.monitoring._worker_metrics import WorkerMetrics

    monitors = {name: agent for name, agent in agents.items() if isinstance(agent, Monitor)}
    for name, monitor in monitors.items():
        reply, _ = parent.call(kind="monitor", host=monitor._host, port=monitor._port)  # pyright: ignore[reportPrivateUsage]
        if reply["error"]:
            raise ConfigurationError(reply["error"])
        monitor.url = reply["url"]
        del agents[name]
    if monitors:
        agents["(monitor)"] = metrics = WorkerMetrics()
        parent.on_message = _answering(parent, metrics, asyncio.get_running_loop())


def _answering(
    parent: ParentLink, metrics: WorkerMetrics, loop: asyncio.AbstractEventLoop
) -> Callable[[dict[str, Any]], None]:
    def answer(query: dict[str, Any]) -> None:
        parent.send(kind="status", id=query["id"], **metrics.status(with_metrics=query["metrics"]))

    def receive(query: dict[str, Any]) -> None:
        with suppress(RuntimeError):  # The event loop has ended.
            loop.call_soon_threadsafe(answer, query)

    return receive
