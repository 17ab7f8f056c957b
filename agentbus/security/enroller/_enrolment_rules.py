"""The enroller's rules beside the policies of `security.admission`: what newcomers may ask for, and renewal. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...errors import Refused, Unauthorized
from .._codec import decode_enrolment
from .._enrolment_signatures import Issuers, verified_enrolment
from .._keys import SIGNATURE_BYTES, verified
from .._model import Enrolment
from ..admission import Admission, AllOf, Probation, Puzzle, Quorum, Quota, RealmKey
from ..realm._admission_config import JOIN_KEY, PUZZLE, QUORUM, Demands
from ..realm._identity_issuer import REENTERING, REENTRY_S, Wanted
from ._codec import signed_part
from ._model import Request

RESERVED = ("enroller", "joiner")
"""Names that belong to the realm."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """What newcomers may ask for over the network. By hand, or by a token, more is possible.

    Attributes:
        roles: their roles. Never give `operator` or `enroller` here.
        any_agent: whether they may host agents of any name (``*``), and so hear everything that is sent by name.
        reserved: names that newcomers and their agents may not have.
        jobs: sharding jobs that a newcomer may work on.
    """

    roles: tuple[str, ...] = ("agent", "observer")
    any_agent: bool = False
    reserved: frozenset[str] = frozenset(RESERVED)
    jobs: frozenset[str] = frozenset()

    def check(self, wanted: Wanted) -> None:
        """Raises `Refused`, which says what may not be asked for."""
        if wanted.role not in self.roles:
            raise Refused(f"nobody is admitted over the bus as {wanted.role!r}: ask the owner of the realm's folder")
        if "*" in wanted.names and not self.any_agent:
            raise Refused("nobody is admitted over the bus for agents of any name: name them, or be enrolled by hand")
        if taken := self.reserved & {wanted.node, *wanted.names}:
            raise Refused(f"the name {min(taken)!r} is reserved: take another")
        if beyond := {*wanted.jobs} - self.jobs:
            raise Refused(f"nobody is admitted over the bus for job {min(beyond)!r}: be enrolled by hand")


def policy_of(demands: Demands, join_key: Callable[[], str], secret: bytes) -> Admission:
    """The policy that a realm's settings ask for. The quota comes last: it counts what it admits.

    Args:
        demands: the settings.
        join_key: returns the realm's join key, if it is demanded.
        secret: marks the puzzles of this enroller, until it restarts.
    """
    policies: list[Admission] = []
    if JOIN_KEY in demands.admit:
        policies.append(RealmKey(join_key))
    if k := demands.number(QUORUM):
        policies.append(Quorum(k))
    if bits := demands.number(PUZZLE):
        policies.append(Puzzle(bits, secret))
    if demands.probation_s:
        policies.append(Probation(demands.probation_s))
    if demands.quota:
        quota = demands.demanded_quota()
        policies.append(Quota(quota.per_sponsor, quota.period_s, beyond=quota.beyond))
    return AllOf(*policies)


class StillEnrolled:
    """Renews enrolments: for the same node and role, and for no more names or jobs. This is possible until `REENTRY_S`
    seconds after the end, as there may have been no enroller.

    A node may change its key. Then the former key signs the request, too.

    Args:
        issuers: returns the realm's current issuers.
        realm: its name.
        revoked: whether an enrolment was revoked, by its public key and its time of issue, seconds since 1970.
    """

    def __init__(self, issuers: Callable[[], Issuers], realm: str, revoked: Callable[[bytes, int], bool]) -> None:
        self._issuers = issuers
        self._realm = realm
        self._revoked = revoked

    def check(self, request: Request, now_s: float) -> Enrolment:
        """The present enrolment, if it may be renewed. Raises `Refused` or `Unauthorized`, which says why not."""
        # Nothing in `told` is proven yet. It only chooses the time for which the signature is checked below.
        told = decode_enrolment(request.proof[SIGNATURE_BYTES:])
        if late := now_s >= told.expires_s:
            if told.role not in REENTERING:
                raise Refused(f"the enrolment of {told.role} {told.node!r} has ended: enroll it again by hand")
            if now_s >= told.expires_s + REENTRY_S:
                raise Refused(f"the enrolment of node {told.node!r} ended too long ago: enroll it like a newcomer")
        at_s = told.expires_s - 1 if late else now_s
        held = verified_enrolment(request.proof, self._issuers(), self._realm, at_s)
        wanted = request.wish.wanted
        if (held.node, held.role) != (wanted.node, wanted.role):
            raise Refused(f"node {held.node!r} is enrolled as {held.role!r}, and is not enrolled anew as anything else")
        if "*" not in held.names and not set(wanted.names) <= set(held.names):
            raise Refused(f"node {held.node!r} asks for names that it was not enrolled for: enroll it by hand")
        if not {*wanted.jobs} <= {*held.jobs}:
            raise Refused(f"node {held.node!r} asks for jobs that it was not enrolled for: enroll it by hand")
        if self._revoked(held.key, held.issued_s):
            raise Refused(f"node {held.node!r} has been revoked")
        if held.key != wanted.key and not verified(
            held.key, signed_part(request.body, request.proof), request.former_signature
        ):
            raise Unauthorized(f"node {held.node!r} changes its key: the former one has to sign that")
        return held
