"""The immutable values of enrolment requests."""

from __future__ import annotations

from dataclasses import dataclass, field

from .._enrolment_model import Token  # noqa: F401  # pyright: ignore[reportUnusedImport] - programs import it from here
from ..admission import Voucher
from ..realm._identity_issuer import Wanted

NONCE_BYTES = 16
NEWCOMER, RENEWAL = "newcomer", "renewal"
"""The two kinds of request."""
RESERVATION = "reservation"
"""A request that has the form of a renewal, but only reserves the agent names in its wish."""
ROLE = "enroller"
PROBE = "probe"
"""A request that asks for no enrolment. A command sends it to find out whether an enroller is running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wish:
    """The signed body of an enrolment request.

    Attributes:
        wanted: The requested node, role, agents and jobs.
        realm: The realm's name.
        asked_s: The time of the request by the requester's clock, in seconds since 1970.
        valid_s: The requested validity in seconds. With 0, the enroller grants its maximum.
        nonce: 16 random bytes.
        site: The site at which the node runs, or an empty string.
    """

    wanted: Wanted
    realm: str
    asked_s: int
    valid_s: int
    nonce: bytes
    site: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proofs:
    """A newcomer's proofs, which all refer to its application.

    Attributes:
        join: The result of `join_proof`, which proves knowledge of the join key.
        vouchers: Members' signatures. The first signer is the sponsor.
        solution: The solution of a puzzle.
        token: The public key of a one-time token, and the token's signature.
    """

    join: bytes = field(default=b"", repr=False)
    vouchers: tuple[Voucher, ...] = ()
    solution: bytes = field(default=b"", repr=False)
    token: tuple[bytes, bytes] | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A request as it arrived.

    Attributes:
        wish: The decoded wish.
        body: The bytes of the wish.
        application: The part of the wish that proofs are about, without times and nonce.
        signature: The requester's signature, over `_codec.signed_part`.
        admission: `NEWCOMER` or `RENEWAL`.
        proof: The proofs as they were signed; for a renewal, the present enrolment.
        proofs: A newcomer's decoded proofs.
        former_signature: The signature of the key that is being replaced, or empty.
    """

    wish: Wish
    body: bytes = field(repr=False)
    application: bytes = field(repr=False)
    signature: bytes = field(repr=False)
    admission: str
    proof: bytes = field(repr=False)
    proofs: Proofs = Proofs()
    former_signature: bytes = field(default=b"", repr=False)
