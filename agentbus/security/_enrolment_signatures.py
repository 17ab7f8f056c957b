"""Sign and verify enrolments, and the provenance statements that carry an enrolment.

A signed enrolment is a 64-byte signature followed by the encoded enrolment. A receiver accepts it if its issuer is the
realm's issuer for that role, and if the current time is within its validity period.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING

from ..errors import NotYetTrusted, Unauthorized
from ._enrolment_codec import decode_enrolment, encode_enrolment
from ._enrolment_model import Enrolment
from ._nkeys import SIGNATURE_BYTES, KeyPair, public_nkey, verified

if TYPE_CHECKING:
    from ..content.provenance._in_toto_statement import Origin

DOMAIN = b"agentbus enrolment v1\0"
SKEW_S = 60
"""Seconds by which the issuer's clock may be ahead of a receiver's."""
Issuers = Mapping[bytes, str]
"""Maps the public key (32 bytes) of each of the realm's issuers to the role for which that issuer signs enrolments."""
FormerIssuers = Mapping[bytes, tuple[str, int]]
"""Replaced issuers. Maps each public key to its role, and to the time (seconds since 1970) until which durable
frames were signed with its enrolments."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Distrust:
    """The public keys (32 bytes each) that the operator has withdrawn. Times are seconds since 1970.

    Attributes:
        revoked: The revoked keys of members, each with the time from which its stored signatures are refused too.
        cut: The leaked issuers.
        as_of_s: The date of the operator's newest known statement.
    """

    revoked: Mapping[bytes, int] = field(default_factory=dict[bytes, int])
    cut: Issuers = field(default_factory=dict[bytes, str])
    as_of_s: float = inf

    def check(self, enrolment: Enrolment, signed_s: float = inf) -> None:
        """Raise `Unauthorized` for a withdrawn enrolment. Pass `signed_s` for a signature that may have been stored."""
        if enrolment.issuer in self.cut:
            raise Unauthorized(f"node {enrolment.node!r}: the signing key of its enrolment was cut")
        if enrolment.key in self.revoked and signed_s >= self.revoked[enrolment.key]:
            raise Unauthorized(f"node {enrolment.node!r} has been revoked")


def signed_enrolment(enrolment: Enrolment, issuer: KeyPair) -> bytes:
    """Sign an enrolment. Raises `Unauthorized` if the enrolment names a different issuer."""
    if issuer.key != enrolment.issuer:
        raise Unauthorized(f"{issuer.public} can't sign an enrolment whose issuer is {public_nkey(enrolment.issuer)}")
    body = encode_enrolment(enrolment)
    return issuer.sign(DOMAIN + body) + body


def verified_enrolment(signed: bytes, issuers: Issuers, realm: str, now_s: float) -> Enrolment:
    """Verify a signed enrolment, and return it if it is valid at `now_s`.

    Args:
        now_s: Seconds since 1970.

    Raises:
        NotYetTrusted: The issuer is unknown, and may be new.
        Unauthorized: The enrolment is not valid.
    """
    body = signed[SIGNATURE_BYTES:]
    enrolment = decode_enrolment(body)
    if enrolment.issuer not in issuers:
        raise NotYetTrusted(
            f"node {enrolment.node!r}: its enrolment is not by the issuer of role {enrolment.role!r} that is known "
            "here. After agentbus realm rotate, run agentbus doctor to find the nodes that are behind"
        )
    if issuers[enrolment.issuer] != enrolment.role:
        raise Unauthorized(f"node {enrolment.node!r}: its enrolment is not by the issuer of role {enrolment.role!r}")
    if not verified(enrolment.issuer, DOMAIN + body, signed[:SIGNATURE_BYTES]):
        raise Unauthorized(f"node {enrolment.node!r}: its enrolment has been altered")
    if enrolment.realm != realm:
        raise Unauthorized(f"node {enrolment.node!r} is enrolled in realm {enrolment.realm!r}, not in {realm!r}")
    if not enrolment.issued_s - SKEW_S <= now_s < enrolment.expires_s:
        raise Unauthorized(
            f"node {enrolment.node!r}: its enrolment has expired, or is not valid yet. The node must renew it."
        )
    return enrolment


class NodeAttester:
    """Signs provenance statements as a node, and verifies the statements of other nodes.

    See `agentbus.content.provenance`.

    Args:
        pair: The node's key pair.
        enrolment: The node's signed enrolment. Each statement includes it, to show who owns the key.
        issuers, former: The realm's current issuers, and its replaced issuers.
        realm: The realm's name.
        distrust: The keys that the operator has withdrawn.
    """

    def __init__(
        self,
        pair: KeyPair,
        enrolment: bytes,
        issuers: Issuers,
        former: FormerIssuers,
        realm: str,
        distrust: Distrust | None = None,
    ) -> None:
        self.key_id = pair.public
        self.public_key = pair.key
        self.sign = pair.sign
        self.enrolment = enrolment
        self._issuers = issuers
        self._former = former
        self._realm = realm
        self._distrust = distrust or Distrust()

    def is_signed_by(self, key: bytes, signed: bytes, signature: bytes, signed_s: float) -> bool:
        """Verify a signature of a known public key, unless that key's signatures from this time are revoked."""
        return signed_s < self._distrust.revoked.get(key, inf) and verified(key, signed, signature)

    def check(self, origin: Origin, signed: bytes, signature: bytes) -> bool | None:
        """Return whether the node named in a statement has signed it, or None if that cannot be decided here.

        The node's enrolment must have been valid at the time given in the statement. This method is a `Check` of
        `agentbus.content.provenance._signed_statements`.
        """
        when_s = origin.made_us / 1e6
        former = {key: role for key, (role, until_s) in self._former.items() if when_s < until_s}
        try:
            found = verified_enrolment(origin.enrolment, {**former, **self._issuers}, self._realm, when_s)
        except NotYetTrusted:
            return None
        except Unauthorized:
            return None if origin.realm != self._realm else False
        speaks = origin.realm == found.realm and origin.node == found.node and found.hosts(origin.agent or origin.node)
        return speaks and verified(found.key, signed, signature)
