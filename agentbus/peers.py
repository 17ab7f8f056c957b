"""Protocols through which the core and the capabilities find live agents and their level of trust."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol, runtime_checkable

__all__ = ["Electorate", "Peer", "PeerId", "PeerProvider", "PeerView", "Standing", "StandingView"]


@dataclass(frozen=True, slots=True, order=True)
class PeerId:
    """An agent in one lifetime of its node.

    Attributes:
        name: The name of the agent.
        epoch: The start time of the agent's node, which increases with each start.
    """

    name: str
    epoch: int

    def __str__(self) -> str:
        return f"{self.name}@{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """An agent that is believed to be alive.

    Attributes:
        id: The name and epoch of the agent.
        node: The name of the agent's node.
        answers: The full names of the request types that the agent handles.
        tags: Metadata that the agent publishes about itself.
        site: The site of the agent's node, as `Membership` reports it. It is empty in a realm without sites.
    """

    id: PeerId
    node: str
    answers: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict[str, str])
    site: str = ""


class PeerView(Protocol):
    """The live agents that this node knows of. The view may be out of date, and two nodes may have different views."""

    def alive(self) -> Sequence[Peer]:
        """Return the live agents, including the agents of this node, ordered by name and epoch."""
        ...

    def get(self, name: str) -> Peer | None:
        """Return the live agent with this name and the highest epoch, or None."""
        ...


@runtime_checkable
class PeerProvider(Protocol):
    """An agent that tracks the live agents of other nodes. The node that hosts it uses its view."""

    def peer_view(self, local: PeerView) -> PeerView:
        """Return a view of all live agents, given the view of the `local` agents. Called when the agent is built."""
        ...


class Electorate(Protocol):
    """The voters of a realm. Each enrolled identity has one vote, however many names and agents it has."""

    def votes(self, node: str, key: bytes | None = None) -> bool:
        """Whether the node has a vote. If `key` is given, the vote must also belong to that key."""
        ...


class Standing(Enum):
    """The level of trust in an agent during one lifetime of its node."""

    TRUSTED = "trusted"
    PROBATION = "probation"
    QUARANTINED = "quarantined"


class StandingView(Protocol):
    """The level of trust that this node has in other agents."""

    def standing(self, peer: PeerId) -> Standing:
        """Return the standing of an agent. An unknown agent is `TRUSTED`."""
        ...
