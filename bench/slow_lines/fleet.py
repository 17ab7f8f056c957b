"""A realm with identities and three nodes with healing, one of which is behind the slow line."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from agentbus import Agent, Context, Node, on
from agentbus._healing_services import SERVICE_NAMES
from agentbus.healing._codec import HealingAction
from agentbus.transports.nats import NatsTransport
from harness.realm_servers import World
from harness.shaped_line import ShapedLine
from harness.waiting import poll_until

from ..machines.figures import Figure
from .agents import Till

EDGE_AGENTS = ("catalog", "books", "shelves", "till", "clinic", *SERVICE_NAMES)
VALID_S = 86_400
"""The lifetime of the identities. No renewal changes a connection during a run."""


class Alarms(Agent):
    """Collects the action and the fault of each entry in the healing log."""

    def __init__(self) -> None:
        self.actions: set[tuple[str, str]] = set()

    @on(HealingAction, topic="*.*")
    async def note(self, entry: HealingAction, ctx: Context) -> None:
        self.actions.add((entry.action, entry.fault))


@dataclass(frozen=True, slots=True)
class Fleet:
    """`edge` is behind the line, and `office` is next to the broker."""

    line: ShapedLine
    office: Node
    edge: Node
    alarms: Alarms

    def disruptions(self) -> list[Figure]:
        """Count the reconnections and the healing actions since the start."""
        assert isinstance(self.edge.transport, NatsTransport)
        actions = [action for action, _ in self.alarms.actions]
        harmful = sum(action in ("restart", "restart-agent", "cancel", "quarantine") for action in actions)
        return [
            Figure("reconnections", self.edge.transport.statistics().reconnects, at_most=0),
            Figure("restarts and quarantines by healing", harmful, at_most=0),
            Figure("other healing actions", len(actions) - harmful),
        ]


@asynccontextmanager
async def running_fleet(mbit_per_s: float, round_trip_s: float) -> AsyncGenerator[Fleet]:
    """Start a new realm, and wait until its nodes have found one another."""
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-slow-lines-"))
        world = World(Path(folder), entities=("shelves",))
        stack.callback(world.stop)
        world.start()
        await stack.enter_async_context(world.enroller())
        line = await stack.enter_async_context(ShapedLine(world.port, mbit_per_s=mbit_per_s, round_trip_s=round_trip_s))

        async def start(name: str, port: int, names: tuple[str, ...] = ("*",)) -> Node:
            identity = world.identity(name, names=names, valid_s=VALID_S)
            node = Node(f"tls://127.0.0.1:{port}", identity=identity, healing=True)
            await node.start()
            stack.push_async_callback(node.abort)  # A graceful stop would wait for a congested line.
            return node

        office = await start("office", world.port)
        witness = await start("witness", world.port)
        edge = await start("edge", line.port, EDGE_AGENTS)
        alarms = Alarms()
        await witness.add(alarms)
        await edge.add(Till())
        nodes = (office, witness, edge)
        await poll_until(lambda: all(len({peer.node for peer in node.peers.alive()}) >= len(nodes) for node in nodes))
        yield Fleet(line, office, edge, alarms)
