"""Who else is there, and how far it is to be trusted: the Protocols by which core and capabilities ask one another."""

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
        name: the agent's name.
        epoch: the start time of its node; it grows with each start.
    """

    name: str
    epoch: int

    def __str__(self) -> str:
        return f"{self.name}@{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """An agent that is believed to be alive.

    Attributes:
        id: name and epoch.
        node: the name of its node.
        answers: the full names of the request types that it answers.
        tags: further statements of the agent about itself.
    """

    id: PeerId
    node: str
    answers: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict[str, str])


class PeerView(Protocol):
    """The living agents, as far as this node knows. The view may lag behind, and those of two nodes may differ."""

    def alive(self) -> Sequence[Peer]:
        """The living agents, this node's own included, ordered by name and epoch."""
        ...

    def get(self, name: str) -> Peer | None:
        """The living agent of that name with the highest epoch."""
        ...


@runtime_checkable
class PeerProvider(Protocol):
    """An agent that knows the living agents of other nodes. A node that hosts one uses its view."""

    def peer_view(self, local: PeerView) -> PeerView:
        """The view of all living agents; `local` is the view of this node's agents. Called when the agent is built."""
        ...


class Electorate(Protocol):
    """The votes in a realm: one for each enrolled identity, whatever number of names and agents it has."""

    def votes(self, node: str, key: bytes | None = None) -> bool:
        """Whether that node has a vote; with a key, whether it has it under that key."""
        ...


class Standing(Enum):
    """The trust in an agent during one lifetime."""

    TRUSTED = "trusted"
    PROBATION = "probation"
    QUARANTINED = "quarantined"


class StandingView(Protocol):
    """The trust in other agents, as far as this node knows."""

    def standing(self, peer: PeerId) -> Standing:
        """The standing of an agent in that lifetime; `TRUSTED` when nothing is known of it."""
        ...
