"""Enrolments, signed and verified.

A signed enrolment is 64 bytes of signature, then the enrolment. A receiver accepts it if the issuer is the realm's for
that role, and the time is within its validity.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from ..errors import NotYetTrusted, Unauthorized
from ._codec import decode_enrolment, encode_enrolment
from ._keys import SIGNATURE_BYTES, KeyPair, public_nkey, verified
from ._model import Enrolment

if TYPE_CHECKING:
    from ..content.provenance._in_toto_statement import Origin

DOMAIN = b"agentbus enrolment v1\0"
SKEW_S = 60
"""Seconds by which the issuer's clock may be ahead of a receiver's."""
Issuers = Mapping[bytes, str]
"""The realm's issuers: each public key, 32 bytes, with the role that it issues."""
FormerIssuers = Mapping[bytes, tuple[str, int]]
"""Issuers that were replaced: public key to the role, and the time (seconds since 1970) up to which durable frames were
signed under what it has issued."""


def signed_enrolment(enrolment: Enrolment, issuer: KeyPair) -> bytes:
    """Signs an enrolment. Raises `Unauthorized` if the issuer is not the one that it names."""
    if issuer.key != enrolment.issuer:
        raise Unauthorized(f"{issuer.public} can't sign what {public_nkey(enrolment.issuer)} issues")
    body = encode_enrolment(enrolment)
    return issuer.sign(DOMAIN + body) + body


def verified_enrolment(signed: bytes, issuers: Issuers, realm: str, now_s: float) -> Enrolment:
    """The enrolment, if it is valid now. Raises `Unauthorized`, which says why it is not, and `NotYetTrusted` for an
    unknown issuer, as a new signing key may not be known here yet.

    Args:
        signed: the result of `signed_enrolment`.
        issuers: the realm's issuers.
        realm: the receiver's realm.
        now_s: seconds since 1970.
    """
    body = signed[SIGNATURE_BYTES:]
    enrolment = decode_enrolment(body)
    if enrolment.issuer not in issuers:
        raise NotYetTrusted(
            f"node {enrolment.node!r}: its enrolment is not by the issuer of role {enrolment.role!r} that is known here"
        )
    if issuers[enrolment.issuer] != enrolment.role:
        raise Unauthorized(f"node {enrolment.node!r}: its enrolment is not by the issuer of role {enrolment.role!r}")
    if not verified(enrolment.issuer, DOMAIN + body, signed[:SIGNATURE_BYTES]):
        raise Unauthorized(f"node {enrolment.node!r}: its enrolment has been altered")
    if enrolment.realm != realm:
        raise Unauthorized(f"node {enrolment.node!r} is enrolled in realm {enrolment.realm!r}, not in {realm!r}")
    if not enrolment.issued_s - SKEW_S <= now_s < enrolment.expires_s:
        raise Unauthorized(f"node {enrolment.node!r}: its enrolment has expired, or is not valid yet: let it renew it")
    return enrolment


class NodeAttester:
    """A node's key and enrolment, as they are now.

    Args:
        pair: the node's key.
        enrolment: its signed enrolment, which goes into each statement: it shows whose the key is.
        issuers, former: the realm's issuers, and those that were replaced.
        realm: the realm's name.
    """

    def __init__(self, pair: KeyPair, enrolment: bytes, issuers: Issuers, former: FormerIssuers, realm: str) -> None:
        self.key_id = pair.public
        self.public_key = pair.key
        self.sign = pair.sign
        self.enrolment = enrolment
        self._issuers = issuers
        self._former = former
        self._realm = realm

    def check(self, origin: Origin, signed: bytes, signature: bytes) -> bool | None:
        """Whether the node that a statement names has signed it: a `Check` of
        `agentbus.content.provenance._signed_statements`.
        Its enrolment had to be valid at the time that the statement gives."""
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
