"""Members, the words about them, and the machine's events and effects: frozen values.

A *word* is a statement about one node. All words about one name have a total order, their **rank**: (lifetime,
incarnation, state). The word with the highest rank is true, so words may arrive late, twice, or in any order. A
lifetime is numbered by the node's epoch, or by a higher number if the clock was set back (see `Word.life`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple

OVERHEAD = 48
"""Bytes that a word takes on the wire beside its texts, at most."""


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
        name: the agent's.
        answers: full names of the request types that it answers.
        tags: further properties.
    """

    name: str
    answers: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def size(self) -> int:
        """Bytes on the wire, roughly and at most."""
        texts = (self.name, *self.answers, *self.tags, *self.tags.values())
        return 4 + sum(3 + len(text.encode()) for text in texts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Word:
    """A statement about one node (SWIM's Alive, Suspect and Confirm messages).

    Attributes:
        state: the node's state.
        node: its name.
        epoch: the epoch of the node's lifetime that is meant.
        life: the number of that lifetime among those of the name. A node begins with its epoch. If it finds that an
            earlier lifetime had a higher number, because the clock was set back, it takes the next one.
        incarnation: the number of the node's last description of itself. Only the node itself raises it, to refute a
            suspicion, or when its agents change.
        by: the nodes that accuse it, for `SUSPECT` and `FAILED`, ordered.
        agents: the agents that it hosts, for `ALIVE`.
        rank: the order of all words about this name.
        size: bytes on the wire, roughly and at most.
    """

    state: State
    node: str
    epoch: int
    life: int
    incarnation: int
    by: tuple[str, ...] = ()
    agents: tuple[AgentEntry, ...] = ()
    rank: tuple[int, int, int] = field(init=False, compare=False, repr=False)
    size: int = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "rank", (self.life, self.incarnation, int(self.state)))
        texts = sum(2 + len(text) for text in self.by)
        size = OVERHEAD + len(self.node) + texts + sum(agent.size for agent in self.agents)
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
    """To the sender itself, by way of the broker, to check its own connection."""
    JOIN = 9
    """To everybody: the sender has joined; with sequence 1 it has no table yet."""


class Packet(NamedTuple):
    """One message between two nodes. A named tuple, as one is made for each message.

    Attributes:
        kind: its purpose.
        source: the sender's name.
        epoch: the sender's epoch.
        sequence: the number of the ping, given by the node that waits for the answer.
        target: in a ping request, the node to ping; in an ack and a nack, the node that was pinged.
        words: news that travels with it.
    """

    kind: PacketKind
    source: str
    epoch: int
    sequence: int = 0
    target: str = ""
    words: tuple[Word, ...] = ()


class ChangeKind(Enum):
    """A change of a node, by this node's belief."""

    JOINED = "joined"
    SUSPECTED = "suspected"
    REFUTED = "refuted"
    """It was suspected, and has spoken."""
    FAILED = "failed"
    LEFT = "left"
    REJOINED = "rejoined"
    """It is back after it had failed or left, or it has restarted unseen."""
    CHANGED = "changed"
    """It hosts other agents."""
    SUPERSEDED = "superseded"
    """This node itself: another node that started later has its name, so this one is silent now."""


class Send(NamedTuple):
    """Effect: send a packet to a node; `to` may be this node itself (an echo, by way of the broker)."""

    to: str
    packet: Packet


class Broadcast(NamedTuple):
    """Effect: publish a packet to everybody in the realm."""

    packet: Packet


class Notify(NamedTuple):
    """Effect: tell the application that a node has changed.

    Attributes:
        kind: the change.
        word: the believed word about it.
        agents: the agents that it hosts, as far as they are known.
        reason: why, for people.
    """

    kind: ChangeKind
    word: Word
    agents: tuple[AgentEntry, ...]
    reason: str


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
