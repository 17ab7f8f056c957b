"""The immutable values of enrolled identities and voter sets."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

VOTERS = ("agent",)
"""The roles whose identities have a vote."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Seat:
    """One enrolled identity in a voter set.

    Attributes:
        key: The identity's Ed25519 public key, 32 bytes.
        node: The name of its node.
        sponsor: The sponsor's key, or empty.
        votes: Whether the identity has a vote.
    """

    key: bytes
    node: str
    sponsor: bytes = b""
    votes: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One enrolled identity in the enroller's register.

    Attributes:
        key: Its Ed25519 public key, 32 bytes.
        node: Its node's name.
        role: Its role.
        issued_s, until_s: The start and end of the enrolment's validity, in seconds since 1970.
        sponsor: Its sponsor's key; empty for none.
        votes_from_s: The time at which the member gets its vote, in seconds since 1970, or None for never.
        by_hand_s: The time of the last enrolment by hand, in seconds since 1970. Earlier enrolments cannot be renewed.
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
        """Return whether the member has a vote at this time."""
        return self.votes_from_s is not None and self.votes_from_s <= now_s

    def seat(self, now_s: float) -> Seat:
        """Return the member's seat in a voter set that is issued at this time."""
        return Seat(key=self.key, node=self.node, sponsor=self.sponsor, votes=self.votes(now_s))


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochSet:
    """A voter set: the enrolled identities of a realm, until the next set.

    Attributes:
        realm: The realm's name.
        number: The serial number, which starts at 1 and increases.
        issued_s: Seconds since 1970, by the enroller's clock.
        issuer: The public key that signs the realm's sets, 32 bytes.
        previous: The SHA-256 of the previous signed set, or empty for the first set.
        seats: The seats, ordered by key. No key and no node appears twice.
    """

    realm: str
    number: int
    issued_s: int
    issuer: bytes
    previous: bytes = b""
    seats: tuple[Seat, ...] = ()
