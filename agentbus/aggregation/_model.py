"""The immutable values of the aggregation protocol: masses, packets, events and estimates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from ._quantile_sketch import Summary

Key = tuple[str, str, int]
"""A component of a mass: the series, the kind of value (see below) and the index of the bin."""
Mass = dict[Key, float]
"""A sparse vector, spread over a fleet."""
Extrema = dict[str, tuple[float, float]]
"""The minimum and maximum of each series."""

COUNT, TOTAL, SQUARES, BIN = "n", "s", "q", "b"
WEIGHT: Key = ("", "weight", 0)
"""Each node contributes 1, so the weight shows how much of the fleet a mass represents."""
ROOT: Key = ("", "root", 0)
"""The node that started the epoch contributes 1. Dividing a share by the share of the root gives a sum."""
CHECKSUMS: tuple[Key, ...] = tuple(("", "checksum", index) for index in range(4))
"""The components that show whether an epoch has mixed. See `_checksums`."""


def series(name: str, tag: str) -> str:
    """Return the key of a series, which consists of all contributions with the same name and bins."""
    return f"{name}|{tag}"


class EpochId(NamedTuple):
    """The id of one run of the protocol. If two epochs meet, the greater id wins."""

    number: int
    starter: str


class PacketKind(IntEnum):
    """The purpose of a packet."""

    PUSH = 1
    REPLY = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """One message between two nodes.

    Attributes:
        kind: A push, or the reply to a push.
        source: The sender's name.
        life: The number of the sender's lifetime, which grows with each start.
        epoch: The run of the protocol that the packet belongs to.
        sequence: A number that grows with each packet of the sender.
        ask: The number of the push, or of the push that is answered. A repeated push keeps its number.
        given: The net total that the sender has transferred to the receiver in this epoch.
        held: The sender's whole mass. It is set only in a push of push-pull.
        extrema: The extrema that the sender knows.
        age_s: Seconds since the epoch started.
    """

    kind: PacketKind
    source: str
    life: int
    epoch: EpochId
    sequence: int
    ask: int
    given: Mapping[Key, float]
    held: Mapping[Key, float]
    extrema: Mapping[str, tuple[float, float]]
    age_s: float = 0.0


class Send(NamedTuple):
    """Effect: send a packet to a node."""

    to: str
    packet: Packet


Effect = Send


class Contribute(NamedTuple):
    """Event: set or replace this node's contribution under a name."""

    name: str
    summary: Summary


class Withdraw(NamedTuple):
    """Event: this node withdraws its contribution under a name."""

    name: str


class Peers(NamedTuple):
    """Event: the other nodes that take part, and their lifetimes."""

    lives: Mapping[str, int]


class Lost(NamedTuple):
    """Event: a node has vanished from the member list. It may be dead, or this node may be cut off from it."""

    name: str


class Left(NamedTuple):
    """Event: a node has stopped gracefully, so it is not `Lost`."""

    name: str


Event = Packet | Contribute | Withdraw | Peers | Lost | Left


@dataclass(frozen=True, slots=True, kw_only=True)
class Estimate:
    """An estimate of the values that the whole fleet has contributed under one name.

    Attributes:
        nodes: The number of nodes, even those without a contribution.
        summary: The summary of the values of all nodes.
        epoch: The id of the epoch that produced it.
        rounds: This node's rounds in that epoch.
        age_s: The time from that epoch's start, when the values were taken, until `estimate` was called.
    """

    nodes: float
    summary: Summary
    epoch: EpochId
    rounds: int
    age_s: float = 0.0

    @property
    def count(self) -> float:
        """The number of values in the fleet."""
        return self.summary.count

    @property
    def total(self) -> float:
        """The sum of the values."""
        return self.summary.total

    @property
    def mean(self) -> float:
        """The mean of the values."""
        return min(max(self.summary.mean, self.minimum), self.maximum)

    @property
    def variance(self) -> float:
        """The variance of the values."""
        return self.summary.variance

    @property
    def deviation(self) -> float:
        """The standard deviation of the values."""
        return self.summary.deviation

    @property
    def minimum(self) -> float:
        """The smallest value in this epoch."""
        return self.summary.minimum

    @property
    def maximum(self) -> float:
        """The largest value in this epoch."""
        return self.summary.maximum

    def quantile(self, share: float) -> float:
        """See `Summary.quantile`."""
        return self.summary.quantile(share)
