"""The agents of a node: validating, adding, finding and removing them, and draining them when the node stops."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cache
from typing import TYPE_CHECKING, TypeGuard, cast

from ..._concurrency._tasks import OwnedTasks
from ..._support._subjects import check_name, node_of
from ...agents._agent import Agent, default_name_of, is_hosted, is_singleton, renew
from ...agents._instance_behaviors import definition_of
from ...agents._supervision import Supervision
from ...approvals import ApprovalDesk
from ...errors import (
    AgentExists,
    AgentNotFound,
    AgentStopped,
    ConfigurationError,
    DefinitionError,
    NotConnected,
    Unauthorized,
)
from ...limits import Watcher
from ...messaging._durable._realm_event_history import MAX_NAMES, HistoryWriter
from ...messaging._encoding._serialization import full_name
from ...peers import PeerProvider
from .._durable._event_fields import HandlerRecords, consumer_name
from .._node_state import nodes
from ._agent_runner import AgentRunner
from ._agent_statistics import StatisticsSources
from ._draining import EVENTS_S, StopListeners, begin_stops, finish_handlers, report_unfinished, wait_for_successors
from ._duplicate_agent_detection import left_behind
from ._nested_calls import finish_with_nested_calls
from ._singleton_runner import SingletonRunner
from ._start_order import StartOrder
from ._start_outages import StartOutages

if TYPE_CHECKING:
    from .._node import Node


def check_agent(given: object, call: str, *, alone: bool = False) -> None:
    """Raises `DefinitionError` unless the value is an agent.

    Args:
        given: the value.
        call: the call that received the value, such as ``run(...)``. The dots stand for the agents.
        alone: whether that call takes only one agent.
    """
    if isinstance(given, Agent):
        return
    if isinstance(given, type):
        cause = f"{given.__name__} is a class, not an agent"
        if not issubclass(given, Agent):
            raise DefinitionError(f"{cause}, and does not inherit from Agent: write `class {given.__name__}(Agent)`")
    elif isinstance(given, str) and "://" in given:
        cause = "a URL is not an agent, and is passed as url="
    else:
        cause = f"a value of type {type(given).__name__} is not an agent"
    agents = _written(given) or ["MyAgent()"]
    raise DefinitionError(f"{cause}: write {call.replace('...', agents[0] if alone else ', '.join(agents))}")


def check_agents(given: object) -> None:
    """Raises `DefinitionError` unless the value is a sequence of agents or a mapping from name to agent. The agents of
    an iterator are checked when the node adds them."""
    if isinstance(given, Mapping):
        for name, agent in cast("Mapping[object, object]", given).items():
            check_agent(agent, f"agents={{{name if isinstance(name, str) else 'name'!r}: ...}}", alone=True)
    elif isinstance(given, Agent):
        raise DefinitionError(f"agents= takes a list: write agents=[{_written(given)[0]}]")
    elif isinstance(given, str) or not isinstance(given, Iterable):
        check_agent(given, "agents=[...]")
    elif isinstance(given, Sequence):
        for agent in cast("Sequence[object]", given):
            check_agent(agent, "agents=[...]")


def check_url(given: object) -> None:
    """Raises `ConfigurationError` unless the value is a string or None. The usual mistake is to pass an agent."""
    if given is None or isinstance(given, str):
        return
    if agents := _written(given):
        raise DefinitionError(f"Node takes a URL first: write Node(agents=[{', '.join(agents)}])")
    raise ConfigurationError(f"url={given!r} is not a string. Pass a URL such as 'nats://localhost:4222'.")


def _written(given: object) -> list[str]:
    """Returns source code for the agents in a value, for use in an error message."""
    if isinstance(given, Mapping):
        given = list(cast("Mapping[object, object]", given).values())
    if isinstance(given, list | tuple | set | frozenset):
        return [name for each in cast("Iterable[object]", given) for name in _written(each)]
    kind = given if isinstance(given, type) else type(given)
    return [f"{kind.__name__}()"] if issubclass(kind, Agent) else []


def implements[T](agent: object, role: type[T]) -> TypeGuard[T]:
    """Whether an agent implements a protocol through which it serves its node, such as `PeerProvider`.

    `isinstance` alone takes 20 us. Most agents lack even the first method, so that is checked first.
    """
    return hasattr(agent, _first_method(role)) and isinstance(agent, role)


@cache
def _first_method(role: type) -> str:
    return next(name for name in vars(role) if not name.startswith("_"))


def _is_membership(agent: Agent) -> bool:
    return agent.__agentbus_service__ and implements(agent, PeerProvider)


def start_rank(agent: Agent) -> int:
    """Returns the sort key for a node's start. An audit log must record all agents, and agents may need approvals."""
    if agent.__agentbus_starts_first__:
        return 0
    return 1 if implements(agent, ApprovalDesk) else 2


class AgentRegistry:
    """Holds the agents of one node, and stops them in an order that loses as few messages as possible.

    Args:
        node: the node that hosts the agents.
        drain_s: how long running handlers may continue after their agent was asked to stop.

    Attributes:
        cells: the runner of each agent, by name.
    """

    def __init__(self, node: Node, drain_s: float) -> None:
        self._node = node
        self.drain_s = drain_s
        self._ends = OwnedTasks()  # the tasks that stop agents and run their hooks
        self.cells: dict[str, AgentRunner] = {}
        self._starting_with_node: list[AgentRunner] | None = []  # None after `complete_start`

    async def add(self, agent: Agent, name: str | None, supervision: Supervision | None, outages: StartOutages) -> None:
        """Starts an agent: see `Node.add`."""
        node = self._node
        check_agent(agent, "agents=[...]")
        name = check_name(name or self._default_name(agent), "agent")
        if node.bus.guard is not None:
            node.bus.guard.vouch(name)
        if name in self.cells:
            raise AgentExists(f"node {node.name!r} hosts an agent {name!r} already. Pass another name= for this one.")
        if is_hosted(agent):
            raise AgentExists(f"this instance of {type(agent).__name__} is hosted already. Create one for each name.")
        self._check_approvals(name, agent)
        cell = self._new_runner(agent, name, supervision)
        node.bus.shared(HistoryWriter).hosting(True)
        if not isinstance(cell, SingletonRunner) and (other := left_behind(nodes, node, name, agent)):
            node.log.warning(
                f"an earlier version of agent {name!r} is still running in this program, and answers, too",
                on=other,
                remedy="await node.stop() before you start it again",
            )
        try:
            while not await self._try_start(cell, outages):
                renew(agent)
                cell = self._new_runner(agent, name, supervision)
        except BaseException:
            self._forget(name)
            raise
        node.bus.shared(StartOrder).subscribed(name)  # A standby has started without subscribing.
        if self._starting_with_node is not None:
            self._starting_with_node.append(cell)
            return
        try:
            await outages.run(cell.node_started)
        except BaseException:
            await self.remove(cell)
            raise

    async def complete_start(self, outages: StartOutages) -> None:
        """Calls `AgentRunner.node_started` for the agents so far. For each later agent, `add` calls it."""
        cells = self._starting_with_node or []
        self._starting_with_node = None
        for cell in cells:
            if not cell.ended and cell.state != "stopping":
                await outages.run(cell.node_started)
        await self._node.bus.shared(HandlerRecords).store()

    def _new_runner(self, agent: Agent, name: str, supervision: Supervision | None) -> AgentRunner:
        runner = agent.__agentbus_runner__ or (SingletonRunner if is_singleton(agent) else AgentRunner)
        self.cells[name] = runner(self._node, self._node.port.named(name), agent, supervision)
        return self.cells[name]

    async def _try_start(self, cell: AgentRunner, outages: StartOutages) -> bool:
        """Returns False after a broker outage. Leases and consumers may be half open, so the runner is discarded."""
        cell.outages = outages
        try:
            await cell.start()
        except BaseException as error:
            cell.abort()
            if isinstance(error, AgentStopped):  # Supervision has already decided.
                raise
            if await outages.waited_out(error) and self.cells.get(cell.name) is cell:
                return False
            raise
        finally:
            cell.outages = None
        return True

    def watch_order(self, agents: Sequence[tuple[str | None, Agent]]) -> AbstractContextManager[None]:
        """Warns of the messages that miss one of these agents during the block: see `StartOrder`."""
        for _, agent in agents:
            check_agent(agent, "agents=[...]")
        # The approval desk starts first in any order, and repeats its requests until their agents have started.
        by_name = {
            given or self._default_name(agent): agent for given, agent in agents if not implements(agent, ApprovalDesk)
        }
        return self._node.bus.shared(StartOrder).watch(by_name, self._node.log)

    @property
    def failure(self) -> str:
        """Why failed agents make the node not ready, or an empty string."""
        for cell in self.cells.values():
            if cell.lost_task:
                return f"an internal task of the agent {cell.name!r} has failed"
        agents = [cell for cell in self.cells.values() if not cell.agent.__agentbus_service__]
        if agents and all(cell.state == "failed" for cell in agents):
            return f"supervision has given up on the agent {agents[0].name!r}"
        return ""

    def _default_name(self, agent: Agent) -> str:
        return node_of(self._node.name) if agent.named_after_node else default_name_of(agent)

    def describe_start(self, agents: Sequence[tuple[str | None, Agent]]) -> None:
        """Describes the agents that the node is about to start, for the history and for the checks of releases."""
        history = self._node.bus.shared(HistoryWriter)
        records = self._node.bus.shared(HandlerRecords)
        for given, agent in agents[:MAX_NAMES]:
            check_agent(agent, "agents=[...]")
            name = given or self._default_name(agent)
            history.agents.append(name)
            for spec in definition_of(agent).behaviors.on:
                durable = (spec.durable or "").replace("{agent}", str(name))
                if durable and not (spec.key and durable in history.durables):  # An entity has no consumer.
                    history.durables[durable] = name
                if durable and not spec.key:
                    records.first_consumers.add(consumer_name(durable, full_name(spec.type)))

    def _forget(self, name: str) -> None:
        self.cells.pop(name, None)
        self._node.bus.shared(StatisticsSources).pop(name, None)
        self._node.bus.shared(HistoryWriter).hosting(bool(self.cells))

    def _check_approvals(self, name: str, agent: Agent) -> None:
        """Raises `ConfigurationError` for a second approvals agent, or if the agent needs one and the node has none."""
        node, needs = self._node, definition_of(agent).behaviors.needs
        if implements(agent, ApprovalDesk):
            for other, cell in self.cells.items():
                if implements(cell.agent, ApprovalDesk):
                    raise ConfigurationError(
                        f"node {node.name!r} already has the approvals agent {other!r}. Remove {name!r}."
                    )
        if needs and node.approvals is None:
            raise ConfigurationError(
                f"agent {name!r} needs a person's approval ({', '.join(needs)}), and node {node.name!r} "
                "has no approvals agent: add agentbus.security.approvals.Approvals(approvers=[...]) to its agents"
            )

    def find(self, name: str) -> AgentRunner:
        """The agent of that name. Raises `AgentNotFound`."""
        cell = self.cells.get(name)
        if cell is None:
            there = ", ".join(map(repr, sorted(self.cells)[:10])) or "none"
            raise AgentNotFound(f"node {self._node.name!r} hosts no agent {name!r}: its agents are {there}")
        return cell

    def runs(self, task: asyncio.Task[object] | None) -> bool:
        """Whether a behavior of one of the agents runs in that task."""
        return task in self._ends or any(cell.runs(task) for cell in self.cells.values())

    # -- stopping ------------------------------------------------------------------------------------------------------

    async def remove(self, cell: AgentRunner) -> None:
        """Stops an agent: see `Node.remove`."""
        try:
            await begin_stops(self._node.bus, [cell])
        finally:  # A removal continues if its caller is cancelled.
            cell.refuse_waiting()
            removal = self._ends.spawn(self._remove(cell), f"{cell.name}: remove")
        if not cell.runs(asyncio.current_task()):
            await asyncio.shield(removal)

    async def _remove(self, cell: AgentRunner) -> None:
        deadline = self._node.bus.loop.time() + self.drain_s
        if isinstance(cell, SingletonRunner):
            await finish_with_nested_calls(cell, self.drain_s)
            report_unfinished(cell)
        elif tasks := cell.tasks():
            _, unfinished = await asyncio.wait(tasks, timeout=self.drain_s)
            if unfinished:
                report_unfinished(cell)
        await cell.end()
        await wait_for_successors([cell], deadline)
        bus = self._node.bus
        if isinstance(cell.agent, Watcher) and bus.watcher is cell.agent:
            bus.watch(None)
        if self.cells.get(cell.name) is cell:  # it may have been removed twice
            self._node._agent_removed(cell)  # pyright: ignore[reportPrivateUsage]
        self._forget(cell.name)

    async def drain(self) -> None:
        """Stops all agents in order."""
        bus, loop = self._node.bus, asyncio.get_running_loop()
        deadline = loop.time() + self.drain_s
        # Membership stops last. Otherwise its peers would declare this node failed during a long drain.
        membership = [cell for cell in self.cells.values() if _is_membership(cell.agent)]
        late = [cell for cell in self.cells.values() if cell.agent.__agentbus_stops_late__]
        ordinary = [cell for cell in self.cells.values() if cell not in membership and cell not in late]
        await self._stop_together(ordinary, self.drain_s)
        if late:
            await self._stop_together(late, max(deadline - loop.time(), min(EVENTS_S, self.drain_s)))
        await wait_for_successors([*ordinary, *late], deadline)
        if membership:
            await self._stop_together(membership, min(EVENTS_S, self.drain_s))
        # Wait until receivers have fetched the large messages that this node has sent.
        if bus.departures is not None:
            await bus.departures.end(deadline - loop.time())

    async def _stop_together(self, cells: Sequence[AgentRunner], drain_s: float) -> None:
        bus = self._node.bus
        loop = asyncio.get_running_loop()
        deadline = loop.time() + drain_s
        # Step 1: end the subscriptions of the agents at once. The broker may already have assigned requests to this
        # node. They have all arrived when `flush` returns.
        await begin_stops(bus, cells)
        with suppress(NotConnected, Unauthorized):
            await bus.transport.flush(timeout_s=min(1.0, drain_s))

        # Step 2: refuse the waiting requests and send those replies now, so that their senders can try other nodes
        # while the running handlers finish here.
        for cell in cells:
            cell.refuse_waiting()
        bus.end_turn()

        # Step 3: let the running handlers finish.
        ends: dict[AgentRunner, asyncio.Task[None]] = {}

        def end(cell: AgentRunner) -> asyncio.Task[None]:
            if cell not in ends:
                ends[cell] = self._ends.spawn(cell.end(), f"{cell.name}: end")
            return ends[cell]

        await finish_handlers(cells, deadline, end)

        # Step 4: cancel the remaining handlers, run `@on_stop`, and send the messages that it has queued.
        ended = asyncio.gather(*map(end, cells))
        for callback in bus.shared(StopListeners).callbacks.values():
            loop.call_soon(callback)  # after the handlers have been cancelled
        await ended
        bus.end_turn()

    def abort(self) -> None:
        """Ends all agents as a crash would."""
        for cell in self.cells.values():
            cell.abort()
