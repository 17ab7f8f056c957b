"""Enrolled identities and voter sets: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

VOTERS = ("agent",)
"""The roles whose identities have a vote."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Seat:
    """One enrolled identity in a voter set.

    Attributes:
        key: its Ed25519 public key, 32 bytes.
        node: its node's name.
        sponsor: its sponsor's key; empty for none.
        votes: whether it has its one vote.
    """

    key: bytes
    node: str
    sponsor: bytes = b""
    votes: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One enrolled identity in the enroller's register.

    Attributes:
        key: its Ed25519 public key, 32 bytes.
        node: its node's name.
        role: its role.
        issued_s, until_s: from when, and until when its enrolment is valid, seconds since 1970.
        sponsor: its sponsor's key; empty for none.
        votes_from_s: when it gets its vote, seconds since 1970; None: never.
        by_hand_s: when it was last enrolled by hand, seconds since 1970. An enrolment that was issued before can't be
            renewed.
    """

    key: bytes
    node: str
    role: str = ""
    issued_s: float = 0.0
    until_s: float = inf
    sponsor: bytes = b""
    votes_from_s: float | None = None
    by_hand_s: float = 0.0

    def votes(self, now_s: float) -> bool:
        """Whether it has a vote at that time."""
        return self.votes_from_s is not None and self.votes_from_s <= now_s

    def seat(self, now_s: float) -> Seat:
        """Its seat in a voter set of that time."""
        return Seat(key=self.key, node=self.node, sponsor=self.sponsor, votes=self.votes(now_s))


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochSet:
    """A voter set: the enrolled identities of a realm, until the next set.

    Attributes:
        realm: its name.
        number: from 1; a later set has a higher one.
        issued_s: seconds since 1970, by the enroller's clock.
        issuer: the public key that signs the realm's sets, 32 bytes.
        previous: the SHA-256 of the signed set before it; empty for the first.
        seats: ordered by key; no key and no node twice.
    """

    realm: str
    number: int
    issued_s: int
    issuer: bytes
    previous: bytes = b""
    seats: tuple[Seat, ...] = ()
