"""`run`, which turns agents into a complete program with logging, an event loop, a node and a graceful shutdown."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Generator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, cast

from .. import _upward as upward
from .._concurrency._platform import raise_open_file_limit
from .._concurrency._tasks import background, cancel, spawn
from ..agents._agent import Agent
from ..agents._behavior_specs import is_cron_request
from ..collector import short_pauses
from ..errors import AgentStopped, ConfigurationError, DefinitionError, NotConnected, ServerFailed, StorageFailed
from ..messaging._encoding._serialization import full_name
from ..observability._log_setup import configure as configure_logs
from ..observability._loggers import get_logger
from ._environment_credentials import join_setting, uses_environment
from ._lifecycle._agent_registry import check_agent
from ._lifecycle._duplicate_agent_detection import warn_of_duplicates
from ._node import Node
from ._node_identity_interface import NodeIdentity
from ._process_restart import ProcessRestart, RestartRequested
from ._shutdown_signals import SIGNALS, on_signal

__all__ = ["SIGNALS", "host", "on_best_loop", "run", "until_stopped"]

CLOCK_MARGIN_S = 0.25
"""Seconds between the start of a program's replay protection and the start of its agents.

A node refuses signed messages that are dated before its start. During this pause, the broker gives the requests that
are in transit, and the requests of a sender whose clock is slightly behind, to other copies. The node could not hand
such a request back, because it may be a replay of a request that has run.
"""

_STANDARD_ERROR = 2
"""The highest file descriptor of the standard streams."""
_importing = ContextVar("agentbus_importing", default=False)


@contextmanager
def run_disabled() -> Generator[None]:
    """Makes `run` return at once, while a command imports a user's module."""
    token = _importing.set(True)
    try:
        yield
    finally:
        _importing.reset(token)


@cache
def _log_ignored_run() -> None:
    get_logger("agentbus").warning(
        "run(...) and its arguments are ignored, because the agentbus command only imports this module",
        remedy="put the call under `if __name__ == '__main__':`",
    )


def run(
    *agents: Agent | Mapping[str, Agent],
    url: str | None = None,
    realm: str | None = None,
    name: str | None = None,
    identity: NodeIdentity | None = None,
    healing: bool | upward.Healing = False,
) -> None:
    """Hosts agents until SIGTERM or SIGINT, then stops them and returns. Uses uvloop if it is installed.

    `run` sets up logging unless the program has done so, and logs a shell command for calling each agent. If
    ``OTEL_EXPORTER_OTLP_ENDPOINT`` is set and the ``monitoring`` extra is installed, `run` also records traces. While a
    command such as ``agentbus run`` imports the calling module, `run` logs a warning and returns without starting
    anything.

    Args:
        agents: the agents, or one mapping from name to agent, as in ``run({"north": Shop(), "south": Shop()})``.
        url: as for `Node`.
        realm: as for `Node`.
        name: as for `Node`.
        identity: as for `Node`.
        healing: as for `Node`. To restart the node under the same name, the process runs its command line again,
            without running ``finally`` blocks or `atexit` functions. The pause doubles from 0.5 s up to 60 s, and is
            reset after ten minutes of running.

    Raises:
        AgentStopped: supervision has given up on the last agent.
        ConfigurationError: an event loop is already running, as in a notebook, or an argument is not an agent.
    """
    if _importing.get():
        _log_ignored_run()
        return
    hosted = _checked_agents(agents)
    _check_no_loop()
    configure_logs()

    restarts = ProcessRestart()
    if identity is None:  # A joined node may have got a numbered variant of the given name.
        joins = uses_environment(url) and bool(join_setting())
        name = (restarts.node or name) if joins else (name or restarts.node)

    async def main() -> None:
        nonlocal name
        node = Node(url, realm=realm, name=name, identity=identity, agents=hosted, healing=healing)
        name = node.name
        if healing and not restarts.possible:
            node.log.warning(
                "self-healing cannot restart this process, so `run` raises AgentStopped when the node must restart",
                remedy="start each node from a file with its own command, and not with multiprocessing or fork",
            )
        options = f" --url {node.transport.url}" if url else ""
        try:
            await host(node, partial(_log_agents, node, options))
        finally:
            if (source := node._identity_source) is not None:  # pyright: ignore[reportPrivateUsage]
                name = source.restart_name

    try:
        on_best_loop(main())
    except (AgentStopped, NotConnected, ServerFailed, StorageFailed) as error:
        # A restarted program has started before, so an outage during its start must not end it for good.
        if not (healing and restarts.possible and (isinstance(error, RestartRequested) or restarts.node)):
            raise
        restarts.restart(name or "", error)


def _checked_agents(arguments: tuple[Agent | Mapping[str, Agent], ...]) -> tuple[Agent, ...] | Mapping[str, Agent]:
    """Converts the arguments of `run` to the ``agents=`` of `Node`. Raises `DefinitionError`."""
    mappings = [each for each in arguments if isinstance(each, Mapping)]
    if not mappings:
        for agent in arguments:
            check_agent(agent, "run(...)")
        return cast("tuple[Agent, ...]", arguments)
    if len(arguments) > 1:
        raise DefinitionError("run() takes either agents or one mapping. Put all agents into one dict, with names.")
    for name, agent in mappings[0].items():
        check_agent(agent, f"run({{{name!r}: ...}})", alone=True)
    return mappings[0]


def _log_agents(node: Node, options: str) -> None:
    """Logs the name of each agent, with the command that calls its first public `@rpc`. `options` ends it."""
    if node.bus.guard is not None:
        options += " --identity FILE"
    for name, runner in node.cells.items():
        rpcs = [spec for spec in runner.behaviors.rpc if not spec.name.startswith("_")]
        rpcs = [spec for spec in rpcs if not is_cron_request(full_name(spec.type))]
        if rpcs and not runner.agent.__agentbus_service__:
            command = node.subjects.command(f"call {name} {rpcs[0].name} JSON")
            node.log.info("agent ready", agent=name, call=command + options)
        else:
            node.log.info("agent ready", agent=name)


class LoopRuns(ConfigurationError, RuntimeError):
    """`run` was called inside a running event loop. It is also a `RuntimeError`, as asyncio would raise."""


def _check_no_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise LoopRuns(
        "run() starts an event loop, but one is already running, as in a notebook: write "
        "`await Node(agents=[...]).start()`"
    )


async def host(node: Node, started: Callable[[], None] = lambda: None) -> None:
    """Starts a node, calls `started`, and runs the node until SIGTERM or SIGINT. A signal also interrupts the start.

    Raises:
        AgentStopped: as `Node.run`.
    """

    async def hosting() -> None:
        _trace_if_configured(node)
        node._clock_margin_s = CLOCK_MARGIN_S  # pyright: ignore[reportPrivateUsage]
        async with node:
            with short_pauses():
                started()
                async with background(warn_of_duplicates(node), f"{node.name}: find duplicates"):
                    await node.run()

    await until_stopped(hosting(), node.name)


def _trace_if_configured(node: Node) -> None:
    """Adds the middleware for OpenTelemetry if the environment names a collector."""
    named = os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT") or os.environ.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
    if named and os.environ.get("OTEL_TRACES_EXPORTER") != "none":
        try:
            node.middleware = (upward.spans(), *node.middleware)
        except ConfigurationError as error:
            node.log.info("no traces are recorded", why=str(error))


async def until_stopped(work: Coroutine[Any, Any, None], name: str, *, hurry: Callable[[], None] | None = None) -> bool:
    """Runs `work` until it ends, or until SIGTERM or SIGINT cancels it. Exceptions from `work` are raised.

    Each further signal calls `hurry`.

    Returns:
        Whether a signal arrived.
    """
    task = spawn(work, name, expected=BaseException)
    signals: list[int] = []

    def stop() -> None:
        signals.append(1)
        if len(signals) == 1:  # further signals must not interrupt the stop
            task.cancel()
        elif hurry is not None:
            hurry()

    remove_signal_handler = on_signal(stop)
    try:
        await task
    except asyncio.CancelledError:
        if not signals:
            raise
    finally:
        remove_signal_handler()
    return bool(signals)


def on_best_loop(work: Coroutine[Any, Any, None]) -> None:
    """Runs a coroutine on uvloop if it is installed, and otherwise on the default asyncio loop."""
    raise_open_file_limit()
    try:
        import uvloop
    except ImportError:
        new_loop = None  # Running the loop in this block would add the ImportError to every traceback.
    else:
        _open_standard_files()
        new_loop = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=new_loop) as runner:
        try:
            runner.run(work)
        except SystemExit:
            _finish_tasks(runner.get_loop())
            raise


def _finish_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Cancels and awaits all tasks as `asyncio.run` does, but a further `sys.exit` does not skip the stop hooks."""
    tasks = asyncio.all_tasks(loop)
    cancel(*tasks)
    if tasks:
        ended = asyncio.gather(*tasks, return_exceptions=True)
        while not ended.done():
            with suppress(SystemExit):
                loop.run_until_complete(ended)


def _open_standard_files() -> None:
    """Opens the null device on any closed standard file descriptor.

    Otherwise the event loop would get these descriptors for its own files, and libuv aborts the process when it closes
    one of them.
    """
    while (number := os.open(os.devnull, os.O_RDWR)) <= _STANDARD_ERROR:
        os.set_inheritable(number, True)
    os.close(number)
