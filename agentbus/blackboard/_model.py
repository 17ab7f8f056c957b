"""The immutable events, packets and effects of the gossip state machine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from ._crdt import Item, Value


class PacketKind(IntEnum):
    """The purpose of a packet; the numbers come from the protocol."""

    BEAT = 1
    BUCKETS = 2
    HAVE = 3
    ITEMS = 4


class HandoverStep(IntEnum):
    """A step in the transfer of a writer id; the numbers come from the protocol."""

    ASK = 1
    OFFER = 2
    DECLINE = 3
    CLAIM = 4
    GIVE = 5
    SHARE = 6


class WriterId(NamedTuple):
    """The right to continue the tallies of `actor`, with the number of its transfers and a checksum of the tallies."""

    actor: str
    generation: int
    checksum: int


class Handover(NamedTuple):
    """A step of a transfer. With `GIVE`, `instance` identifies the receiving board, and otherwise the sending board."""

    step: HandoverStep
    instance: str
    writer: WriterId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """One message between two boards.

    Attributes:
        source, life: The sending node, and its epoch.
        items: Deltas: new items (`BEAT`), or those that the receiver lacks (`ITEMS`).
        root: The sender's root, to compare; None: do not compare.
        sums: The sums of all buckets (`BUCKETS`).
        opened: The numbers of buckets that differ (`HAVE`).
        have: The fingerprints of all items that the sender has in those.
        want: The fingerprints of items that the sender lacks (`ITEMS`).
        ahead_ms: The milliseconds by which the receiver's clock is ahead, if its notes are refused for that.
        handover: A step in the transfer of a writer id (`BEAT`).
    """

    kind: PacketKind
    source: str
    life: int
    items: Sequence[Item] = ()
    root: int | None = None
    sums: Sequence[int] = ()
    opened: Sequence[int] = ()
    have: Sequence[int] = ()
    want: Sequence[int] = ()
    ahead_ms: int = 0
    handover: Handover | None = None


class Put(NamedTuple):
    """Event: this node writes a note, or deletes it if the value is None."""

    key: str
    value: Value | None


class Add(NamedTuple):
    """Event: this node adds to or subtracts from a counter."""

    counter: str
    amount: int


class Peers(NamedTuple):
    """Event: the other nodes of the team that are believed alive."""

    nodes: Sequence[str]


Event = Packet | Put | Add | Peers


class Send(NamedTuple):
    """Effect: send a packet to a node."""

    to: str
    packet: Packet


class Changed(NamedTuple):
    """Effect: the note under a key has changed or was deleted."""

    key: str


class Outdone(NamedTuple):
    """Effect: this node's note was overwritten by a note whose stamp is `ahead_s` seconds ahead of the local clock."""

    key: str
    ahead_s: float


class Ahead(NamedTuple):
    """Effect: another node rejects this node's notes, because this node's clock is `ahead_s` seconds ahead."""

    node: str
    ahead_s: float


Effect = Send | Changed | Outdone | Ahead


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The size of a board, and statistics of its gossip.

    Attributes:
        node: The name of the node that hosts this copy of the board.
        root: A 64-bit hash, which is equal on nodes whose boards are equal.
        notes: The number of undeleted notes.
        deleted: The number of remembered deletions.
        tallies: The number of tallies (see `Tally`).
        bytes: The approximate size of all entries.
        others: The number of the team's other live nodes.
        messages_sent: The number of gossip messages that this board has sent.
        bytes_sent: The size of the sent gossip, without its frames.
        refused_ahead: The notes rejected because of `max_ahead_s`.
        refused_full: The received entries rejected for lack of room.
        malformed: The number of invalid messages.
    """

    node: str
    team: str
    root: int
    notes: int
    deleted: int
    tallies: int
    bytes: int
    others: int
    messages_sent: int
    bytes_sent: int
    refused_ahead: int
    refused_full: int
    malformed: int
