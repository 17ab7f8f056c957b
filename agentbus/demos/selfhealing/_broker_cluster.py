"""Start the broker cluster of a run, with or without identities, and connect nodes to it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from agentbus import Agent, Node
from agentbus.testing import Cluster

from ._run_settings import AGENTS, JOB, REALM, HealingPlan

if TYPE_CHECKING:
    from agentbus.demos._temporary_realm import TemporaryRealm
    from agentbus.security import Identity


class Brokers(Protocol):
    """A running cluster, and the way to connect to it."""

    @property
    def cluster(self) -> Cluster:
        """The cluster of nats-servers."""
        ...

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """Create a node in this process."""
        ...

    def words(self, name: str) -> Sequence[str]:
        """Return the connection arguments for an agent's process. They stay the same across restarts."""
        ...

    def operator(self, name: str) -> Identity | None:
        """Create an operator's identity, if the realm has identities."""
        ...


class PlainBrokers:
    """A cluster without identities, which trusts every client that knows the password."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """Create a node in this process."""
        return Node(self.cluster.url, realm=REALM, name=name, agents=agents)

    def words(self, name: str) -> Sequence[str]:
        """Return the connection arguments for an agent's process. They stay the same across restarts."""
        return ("--realm", REALM)

    def operator(self, name: str) -> Identity | None:
        """Return None, because every client may do everything."""
        return None


class SecureBrokers:
    """A cluster for ``--secure``. Each process has an identity that lists the agents which its node may host."""

    def __init__(self, plan: HealingPlan, keys: TemporaryRealm) -> None:
        self._keys = keys
        self._files = {name: keys.identity(name, (*AGENTS, name), (JOB,)) for name in plan.names}

    @property
    def cluster(self) -> Cluster:
        """The cluster of nats-servers."""
        return self._keys.cluster

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """Create a node in this process."""
        from agentbus.security import Identity  # Needs the extra.

        return Node(identity=Identity.load(self._keys.identity(name, tuple(agents), (JOB,))), agents=agents)

    def words(self, name: str) -> Sequence[str]:
        """Return the connection arguments for an agent's process. They stay the same across restarts."""
        return ("--identity", str(self._files[name]))

    def operator(self, name: str) -> Identity | None:
        """Create an operator's identity."""
        from agentbus.security import Identity  # Needs the extra.

        return Identity.load(self._keys.identity(name, (), role="operator"))


@asynccontextmanager
async def start_brokers(plan: HealingPlan, folder: Path) -> AsyncGenerator[Brokers]:
    """Run the brokers in a folder until the context ends. Raises `ServerFailed` if they do not start."""
    if plan.secure:
        from agentbus.demos._temporary_realm import secured  # Needs the extra.
        from agentbus.security.realm._permissions import Layout

        async with secured(folder, Layout(realm=REALM, jobs=(JOB,)), servers=len(plan.brokers)) as keys:
            yield SecureBrokers(plan, keys)
    else:
        (folder / "brokers").mkdir()
        async with Cluster(len(plan.brokers), folder=folder / "brokers") as cluster:
            yield PlainBrokers(cluster)
