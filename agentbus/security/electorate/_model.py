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
        sponsor: The sponsor's key, or empty.
    """

    key: bytes
    node: str
    sponsor: bytes = b""
    votes: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One enrolled identity in the enroller's register. Times are in seconds since 1970.

    Attributes:
        key: The member's Ed25519 public key, 32 bytes.
        issued_s, until_s: The enrolment's validity period.
        sponsor: The sponsor's public key, or empty.
        votes_from_s: When the member gets its vote, or None for never.
        by_hand_s: The time of the last `RealmFolder.enroll`. Earlier enrolments cannot be renewed.
        names: The permitted agents, or None if unknown.
        gateway: See `Enrolment`.
        token: The public key of the last join token used, empty for none, or None if unknown.
        token_changed_s: When the member last joined with a different token, or 0.
        other_until_s: The latest expiry time of the key's other enrolments, which a renewal does not invalidate.
        hosted: The agent names that a member with an enrolment for ``*`` has reserved, from the oldest to the newest.
        issuer: The public key that has signed the newest enrolment, or empty if unknown.
    """

    key: bytes
    node: str
    role: str = ""
    issued_s: float = 0.0
    until_s: float = inf
    sponsor: bytes = b""
    votes_from_s: float | None = None
    by_hand_s: float = 0.0
    names: tuple[str, ...] | None = None
    gateway: bool = False
    token: bytes | None = None
    token_changed_s: float = 0.0
    other_until_s: float = 0.0
    hosted: tuple[str, ...] = ()
    issuer: bytes = b""

    @property
    def last_expiry_s(self) -> float:
        """When the key's last enrolment expires."""
        return max(self.until_s, self.other_until_s)

    def votes(self, now_s: float) -> bool:
        """Return whether the member has a vote."""
        return self.votes_from_s is not None and self.votes_from_s <= now_s

    def seat(self, now_s: float) -> Seat:
        """Return the member's seat in a set issued at `now_s`."""
        return Seat(key=self.key, node=self.node, sponsor=self.sponsor, votes=self.votes(now_s))


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochSet:
    """A voter set, which lists the enrolled identities of a realm. It applies until the next set is issued.

    Attributes:
        number: The serial number, which starts at 1 and increases.
        issued_s: Seconds since 1970 by the enroller's clock.
        issuer: The signer's public key, 32 bytes.
        previous: The SHA-256 of the previous signed set, or empty for the first set.
        seats: The seats, ordered by key. No key and no node appears twice.
    """

    realm: str
    number: int
    issued_s: int
    issuer: bytes
    previous: bytes = b""
    seats: tuple[Seat, ...] = ()
