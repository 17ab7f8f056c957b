"""What a run stands on: its brokers, and how a node connects to them. Plain, or in a realm of identities."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from agentbus import Agent, Node
from agentbus.testing import Cluster

from ._plan import AGENTS, JOB, REALM, HealingPlan

if TYPE_CHECKING:
    from agentbus.demos._temporary_realm import TemporaryRealm


class Brokers(Protocol):
    """See `start_brokers`."""

    @property
    def cluster(self) -> Cluster:
        """The brokers."""
        ...

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """A node in this process."""
        ...

    def words(self, name: str) -> Sequence[str]:
        """The arguments that tell an agent's process who it is; in each of its lives the same."""
        ...


class PlainBrokers:
    """Whoever knows the brokers' password is let in, and believed.

    Args:
        cluster: the brokers.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """See `Brokers`."""
        return Node(self.cluster.url, realm=REALM, name=name, agents=agents)

    def words(self, name: str) -> Sequence[str]:
        """See `Brokers`."""
        return ("--realm", REALM)


class SecureBrokers:
    """Each process has an identity of its own, which says what its node may host; a `Brokers`.

    Args:
        plan: who there is.
        keys: the realm.
    """

    def __init__(self, plan: HealingPlan, keys: TemporaryRealm) -> None:
        self._keys = keys
        self._files = {name: keys.identity(name, (*AGENTS, name), (JOB,)) for name in plan.names}

    @property
    def cluster(self) -> Cluster:
        """See `Brokers`."""
        return self._keys.cluster

    def node(self, name: str, agents: Mapping[str, Agent]) -> Node:
        """See `Brokers`."""
        from agentbus.security import Identity  # Needs the extra.

        return Node(identity=Identity.load(self._keys.identity(name, tuple(agents), (JOB,))), agents=agents)

    def words(self, name: str) -> Sequence[str]:
        """See `Brokers`."""
        return ("--identity", str(self._files[name]))


@asynccontextmanager
async def start_brokers(plan: HealingPlan, folder: Path) -> AsyncGenerator[Brokers]:
    """The brokers of a run in a folder, for as long as the context is open. Raises `ServerFailed`."""
    if plan.secure:
        from agentbus.demos._temporary_realm import secured  # Needs the extra.
        from agentbus.security.realm._permissions import Layout

        async with secured(folder, Layout(realm=REALM, jobs=(JOB,)), servers=len(plan.brokers)) as keys:
            yield SecureBrokers(plan, keys)
    else:
        (folder / "brokers").mkdir()
        async with Cluster(len(plan.brokers), folder=folder / "brokers") as cluster:
            yield PlainBrokers(cluster)
