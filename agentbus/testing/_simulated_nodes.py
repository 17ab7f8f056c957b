"""Starts, stops, pauses, crashes and restarts the nodes of a simulation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from random import Random
from types import MethodType
from typing import TYPE_CHECKING, Any, TypedDict, cast

from .. import _upward as upward
from .._concurrency._tasks import cancel, spawn
from ..agents._agent import Agent, again
from ..agents._middleware import Middleware
from ..errors import AgentBusError, ConfigurationError
from ..limits import Limits
from ..peers import PeerView
from ..runtime._node import Node
from ..runtime._node_identity_interface import resolve_realm_and_name
from ..runtime._process_restart import RestartPauses
from ..transports._interface import FrameGuard, StreamLimits
from ..transports.memory._connection import BROKER
from ..transports.memory._transport import MemoryBroker
from ._simulated_process import Process, ProcessState, SimulatedNode, outside_processes
from ._simulation_event_log import EventLog
from ._virtual_time import EPOCH_S, tasks_of

if TYPE_CHECKING:
    from ._simulated_identities import SimulatedEnroller


class NodeOptions(TypedDict, total=False):
    """The keyword arguments of `agentbus.Node` that you can pass to `Simulation.node`."""

    realm: str
    durable: StreamLimits | None
    middleware: Sequence[Middleware]
    guard: FrameGuard | None
    limits: Limits | None
    peers: PeerView | None
    max_hops: int
    drain_s: float
    healing: bool | upward.Healing


class NodeController:
    """Controls one named node across all its restarts.

    Args:
        name: The name of the node.
        agents: The initial agents. A restart creates new agents with the same arguments.
        options: The options of `Node`.
        surroundings: The values that all nodes share.

    Attributes:
        node: The node while it is starting or running, and otherwise None.
        clock_offset_s: How far the node's wall clock is ahead of the true time.
        kept_down: Whether the scenario has stopped or crashed the node since its last start.
    """

    def __init__(
        self,
        name: str,
        agents: Sequence[Agent] | Mapping[str, Agent],
        options: NodeOptions,
        surroundings: SimulationEnvironment,
    ) -> None:
        self.name = name
        self.node: SimulatedNode | None = None
        self.clock_offset_s = 0.0
        self.kept_down = False
        self._agents = agents
        self._options = options
        self._around = surroundings
        self._life = 0
        self._epoch_ms = 0
        self._pauses = RestartPauses()
        self._stopped = False  # whether the scenario has ended the current run
        self._restart: asyncio.Task[None] | None = None  # a restart that self-healing or `supervise` has asked for
        self._supervised = False
        self._exit_watch: asyncio.Task[None] | None = None  # waits for the exit of a supervised node

    @property
    def hosts_agents(self) -> bool:
        """Whether the node starts with any agents."""
        return bool(self._agents)

    @property
    def added_agents(self) -> list[str]:
        """The agents that the scenario has added to the running node."""
        return [] if self.node is None else self.node.added_by_scenario

    @property
    def is_restarting(self) -> bool:
        """Whether a restart in the background has not succeeded yet."""
        return self._restart is not None

    def arguments_of_copy(self) -> tuple[Sequence[Agent] | Mapping[str, Agent], NodeOptions]:
        """Return the agents and options for another node that runs the same program."""
        return self._new_agents(_independent_copy), self._options

    async def start(self) -> Node:
        """Start the node with a later epoch than its previous run. Raises the errors of `Node.start`."""
        around = self._around
        now_ms = int(around.clock() * 1000)
        if now_ms <= self._epoch_ms:
            await asyncio.sleep((self._epoch_ms + 1.5) / 1000 - around.clock())
        if self.node is not None:  # The scenario and the supervisor have both asked for a start.
            return self.node
        cancel(self._exit_watch)
        self._life += 1
        self.kept_down = False
        self._stopped = False
        self._epoch_ms = int(around.clock() * 1000)
        self.node = node = SimulatedNode(
            Process(self.name, self._life),
            around.broker,
            restart=self._restart_soon,
            agents=self._agents_of_this_life(),
            seed=around.derive(f"node {self.name} life {self._life}").getrandbits(64),
            clock=lambda: around.clock() + self.clock_offset_s,
            **self._options_of_this_life(),
        )
        around.log.record("up", self.name, reason=f"epoch {self._epoch_ms}")
        try:
            await node.start()
        except BaseException:
            if self.node is node and not node.has_started:  # A cancellation can come too late to prevent the start.
                self.resume()
                self.node = None
                if self._supervised:
                    self._restart_soon()
            raise
        if self._supervised and not self._stopped:
            self._watch_for_exit(node)
        return node

    def supervise(self) -> None:
        """See `Simulation.supervise`."""
        if self.node is None:
            self._cancel_restart()  # It may be in a long pause.
        self._supervised = True
        self._stopped = False
        if self.node is None:
            self._restart_soon(at_once=True)
        elif self.node.has_started:
            self._watch_for_exit(self.node)

    def recover(self) -> None:
        """End the downtime of a generated fault, unless the scenario wants the node to stay down."""
        if not self.kept_down:
            self.supervise()

    def _watch_for_exit(self, node: SimulatedNode) -> None:
        async def watch() -> None:
            await node.wait_for_exit()
            self._restart_soon()

        cancel(self._exit_watch)
        self._exit_watch = spawn(watch(), f"{self.name}: supervise", context=outside_processes())

    def pause(self) -> None:
        """Suspend the node's process, if it has one."""
        if (node := self.node) is not None and node.process.state is ProcessState.RUNNING:
            self._around.log.record("pause", self.name)
            node.process.change_state(ProcessState.PAUSED)
            node.wire.hold_traffic("pause")

    def resume(self) -> None:
        """Continue the node's process, if it is paused."""
        if (node := self.node) is not None and node.process.state is ProcessState.PAUSED:
            self._around.log.record("resume", self.name)
            node.process.change_state(ProcessState.RUNNING)
            node.wire.release_traffic("pause")

    async def stop(self) -> None:
        """Stop the node gracefully if it is running, as SIGTERM would."""
        self.resume()
        if (restart := self._cancel_restart()) is not None:
            await asyncio.wait([restart])
        await self._stop()
        if self._supervised and self.node is None:
            self._restart_soon(at_once=True)  # This has an effect only if `supervise` was called during the stop.

    async def _stop(self) -> None:
        if (node := self.node) is not None:
            await node.stop()
            if self.node is node:
                self.resume()
                self.node = None
                self._around.log.record("down", self.name)

    def crash(self) -> None:
        """End the node at once if it is running, as if its process had died."""
        self._cancel_restart()
        node, self.node = self.node, None
        if node is not None:
            node.crash()
            cancel(*tasks_of(node.process))

    def _restart_soon(self, *, at_once: bool = False) -> None:
        if self._restart is None and not self._stopped:
            self._restart = spawn(
                self._start_again(self.node, at_once), f"{self.name}: restart", context=outside_processes()
            )

    async def _start_again(self, exited: SimulatedNode | None, at_once: bool) -> None:
        """Restart the node as `agentbus.run` does, with growing pauses, until it has started."""
        if self.node is exited:
            await self._stop()
        while self.node is None:
            if not at_once:
                await asyncio.sleep(self._pauses.next_s(self._around.clock() - self._epoch_ms / 1000))
            at_once = False
            with suppress(AgentBusError):
                await self.start()
        self._restart = None

    def _cancel_restart(self) -> asyncio.Task[None] | None:
        restart, self._restart, self._stopped = self._restart, None, True
        cancel(restart, self._exit_watch)
        return restart

    def _options_of_this_life(self) -> NodeOptions:
        enroller = self._around.enroller
        if enroller is None:
            return self._options
        realm, _ = resolve_realm_and_name(None, self._options.get("realm"), self.name)
        return {**self._options, "guard": enroller.guard(self.name, realm, hosts_agents=self.hosts_agents)}

    def _agents_of_this_life(self) -> Sequence[Agent] | Mapping[str, Agent]:
        return self._agents if self._life == 1 else self._new_agents(again)

    def _new_agents(self, create: Callable[..., Agent]) -> Sequence[Agent] | Mapping[str, Agent]:
        agents = self._agents.values() if isinstance(self._agents, Mapping) else self._agents
        successor = partial(_successor, create, dict.fromkeys(map(id, agents)))
        if isinstance(self._agents, Mapping):
            return {name: successor(agent) for name, agent in self._agents.items()}
        return [successor(agent) for agent in self._agents]


def _independent_copy(agent: Agent, replace: Callable[[Any], Any]) -> Agent:
    """Create an agent as `again` does, but do not make it the successor of `agent`, or share the bid history."""
    template = copy(agent)
    vars(template).pop("__policies__", None)
    return again(template, replace)


def _successor(create: Callable[..., Agent], successors: dict[int, Agent | None], value: Any) -> Any:
    """Replace an agent of the node by its successor, also in a bound method or a tuple. Other values are unchanged.

    A restarted process would create all of its agents again, and connect the new instances. Lists and dictionaries are
    not copied, because a scenario may collect results in them.

    Args:
        create: Creates a successor, and has the parameters of `again`.
        successors: The successor of each agent of the node by the agent's id, or None until it has been created.
    """
    if id(value) in successors:
        if successors[id(value)] is None:
            successors[id(value)] = create(value, partial(_successor, create, successors))
        return successors[id(value)]
    if isinstance(value, MethodType) and id(value.__self__) in successors:
        return MethodType(value.__func__, _successor(create, successors, value.__self__))
    if type(value) is tuple:
        return tuple(_successor(create, successors, item) for item in cast("tuple[Any, ...]", value))
    return value


class SimulationEnvironment:
    """The values that all nodes of a simulation share.

    Args:
        broker: The broker of the simulation.
        log: The event log of the simulation.
        now: Returns the virtual time.
        derive: Returns a seeded random generator for a named purpose.
        enroller: Gives each node its identity, or is None if messages are not signed.
    """

    def __init__(
        self,
        broker: MemoryBroker,
        log: EventLog,
        now: Callable[[], float],
        derive: Callable[[str], Random],
        enroller: SimulatedEnroller | None = None,
    ) -> None:
        self.broker = broker
        self.log = log
        self.derive = derive
        self.enroller = enroller
        self._now = now

    def clock(self) -> float:
        """Return the virtual Unix time."""
        return EPOCH_S + self._now()


class NodeRegistry:
    """All nodes of a simulation by name, in creation order. ``broker`` is a valid member name, but not a node."""

    def __init__(self, surroundings: SimulationEnvironment) -> None:
        self._around = surroundings
        self._members: dict[str, NodeController] = {}

    def __iter__(self) -> Iterator[NodeController]:
        return iter(self._members.values())

    def __reversed__(self) -> Iterator[NodeController]:
        return reversed(self._members.values())

    def add(self, name: str, agents: Sequence[Agent] | Mapping[str, Agent], options: NodeOptions) -> NodeController:
        """Add a node. Raises `ConfigurationError` if the name is taken."""
        if name in self._members or name == BROKER:
            raise ConfigurationError(f"there is a member {name!r} already: choose another name, or restart that one")
        if self._around.enroller is not None and options.get("guard") is not None:
            raise ConfigurationError(
                f"node {name!r} has its own guard, but signed=True gives each node a guard. "
                "Remove either guard= or signed=True."
            )
        member = self._members[name] = NodeController(name, agents, options, self._around)
        return member

    def get(self, name: str) -> NodeController:
        """Return the named node. Raises `ConfigurationError` if there is none."""
        self.check([name])
        if name == BROKER:
            raise ConfigurationError(
                f"{BROKER!r} can be crashed, restarted, linked and partitioned, but this operation needs the name of "
                "a node"
            )
        return self._members[name]

    def check(self, names: Collection[str]) -> None:
        """Raise `ConfigurationError` if any name is neither a node nor the broker."""
        for name in names:
            if name != BROKER and name not in self._members:
                known = ", ".join([*self._members, BROKER])
                raise ConfigurationError(f"no member {name!r} (nodes are named here, not agents): there are {known}")
