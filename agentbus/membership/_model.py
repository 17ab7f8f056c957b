"""The immutable values of membership: updates, packets, and the events and effects of the state machine.

An update (`Word`) is a statement about one node. All updates about one name are totally ordered by their **rank**,
which is the tuple (lifetime, incarnation, state). The update with the highest rank wins, so updates may arrive late,
twice or in any order. A lifetime is numbered by the node's epoch, or by a higher number if the clock was set back (see
`Word.life`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple

OVERHEAD = 48
"""The maximum wire size of an update in bytes, excluding its strings."""


class State(IntEnum):
    """A node's state, in the order of rank: within one incarnation, a later state overrides an earlier one."""

    ALIVE = 0
    SUSPECT = 1
    FAILED = 2
    LEFT = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentEntry:
    """An agent, as its node describes it.

    Attributes:
        name: The agent's name.
        answers: The full names of the request types that the agent answers.
        tags: Further properties.
    """

    name: str
    answers: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def size(self) -> int:
        """An upper estimate of the wire size in bytes."""
        texts = (self.name, *self.answers, *self.tags, *self.tags.values())
        return 4 + sum(3 + len(text.encode()) for text in texts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Word:
    """A membership update about one node (the Alive, Suspect and Confirm messages of SWIM).

    Attributes:
        state: The node's state.
        node: The node's name.
        epoch: The epoch of the lifetime that the update is about.
        life: The number that orders the lifetimes of this name. It starts as the epoch. If an earlier lifetime had a
            higher number because the clock was set back, the node takes the next number.
        incarnation: The number of the node's latest announcement. Only the node itself raises it, to refute a suspicion
            or when its agents change.
        by: The sorted names of the accusers, for `SUSPECT` and `FAILED`.
        agents: The agents that the node hosts, for `ALIVE`.
        site: The node's site, for `ALIVE`.
        rank: The key that orders all updates about this name.
        size: An upper estimate of the wire size in bytes.
    """

    state: State
    node: str
    epoch: int
    life: int
    incarnation: int
    by: tuple[str, ...] = ()
    agents: tuple[AgentEntry, ...] = ()
    site: str = ""
    rank: tuple[int, int, int] = field(init=False, compare=False, repr=False)
    size: int = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "rank", (self.life, self.incarnation, int(self.state)))
        texts = sum(2 + len(text) for text in self.by)
        size = OVERHEAD + len(self.node) + len(self.site) + texts + sum(agent.size for agent in self.agents)
        object.__setattr__(self, "size", size)


class PacketKind(IntEnum):
    """The purpose of a packet."""

    PING = 1
    ACK = 2
    PING_REQUEST = 3
    NACK = 4
    GOSSIP = 5
    ASK = 6
    """Push-pull: the sender's whole table, and a request for the receiver's."""
    TELL = 7
    """Push-pull: the sender's whole table."""
    ECHO = 8
    """A packet that a node sends to itself through the broker, to check its own connection."""
    JOIN = 9
    """A broadcast that the sender has joined. Sequence number 1 means that it has no table yet."""


class Packet(NamedTuple):
    """One message between two nodes. It is a named tuple because one is created for every message.

    Attributes:
        kind: The purpose of the packet.
        source: The sender's name.
        epoch: The sender's epoch.
        sequence: The number of the ping, assigned by the node that waits for the ack.
        target: The node to ping in a ping request, or the node that was pinged in an ack or a nack.
        words: The piggybacked updates.
    """

    kind: PacketKind
    source: str
    epoch: int
    sequence: int = 0
    target: str = ""
    words: tuple[Word, ...] = ()


class ChangeKind(Enum):
    """A change in this node's view of another node."""

    JOINED = "joined"
    SUSPECTED = "suspected"
    REFUTED = "refuted"
    """The node was suspected, and has refuted the suspicion."""
    FAILED = "failed"
    LEFT = "left"
    REJOINED = "rejoined"
    """The node is back after it failed or left, or it has restarted unnoticed."""
    CHANGED = "changed"
    """The node's agents have changed."""
    SUPERSEDED = "superseded"
    """A node that started later has taken this node's name, so this node is now silent."""


class Send(NamedTuple):
    """An instruction from `Swim` to its caller to send `packet` to the node `to`.

    A node sends to itself to test its connection to the broker.
    """

    to: str
    packet: Packet


class Broadcast(NamedTuple):
    """An instruction from `Swim` to its caller to publish `packet` to all nodes in the realm."""

    packet: Packet


class Notify(NamedTuple):
    """Effect: notify the application that a node has changed.

    Attributes:
        kind: The change.
        word: The latest accepted update about the node.
        agents: The agents that the node is known to host.
        reason: A readable explanation.
        site: The node's site.
    """

    kind: ChangeKind
    word: Word
    agents: tuple[AgentEntry, ...]
    reason: str
    site: str = ""


Effect = Send | Broadcast | Notify


class Leave(NamedTuple):
    """Event: this node is about to stop. Its last effects are to be sent; the machine is silent from then on."""


class Describe(NamedTuple):
    """Event: this node hosts these agents from now on."""

    agents: tuple[AgentEntry, ...]


class Link(NamedTuple):
    """Event: the link to the broker went down, or is up again."""

    up: bool


Event = Packet | Leave | Describe | Link
