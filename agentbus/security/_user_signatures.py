"""Sign and verify a gateway's statements about users. `_user_statements` explains the statements."""

from __future__ import annotations

from functools import lru_cache, partial

from ..errors import Unauthorized
from ..messaging._encoding._serialization import SignedUserStatement, UserStatement
from ._enrolment_codec import decode_enrolment
from ._enrolment_signatures import Distrust, FormerIssuers, Issuers, verified_enrolment
from ._nkeys import SIGNATURE_BYTES, KeyPair, verified

DOMAIN = b"agentbus user v1\0"
CACHED = 1024
"""The number of valid statements that are remembered. All messages of a chain have the same statement."""
RENEWERS = ("enroller", "operator")


class GatewaySignatures:
    """Implements `UserSignatures` for one enrolment of a node, and the issuers that the node trusts meanwhile."""

    def __init__(
        self,
        pair: KeyPair,
        enrolment: bytes,
        issuers: Issuers,
        former: FormerIssuers,
        realm: str,
        distrust: Distrust | None = None,
    ) -> None:
        self.enrolment = enrolment
        self.is_gateway = decode_enrolment(enrolment[SIGNATURE_BYTES:]).gateway
        self.verify = lru_cache(CACHED)(partial(_verify, issuers, former, distrust or Distrust(), realm))
        self._pair = pair

    def sign(self, statement: bytes) -> bytes:
        return self._pair.sign(DOMAIN + statement)


def _verify(
    issuers: Issuers, replaced: FormerIssuers, distrust: Distrust, realm: str, body: bytes, signature: bytes
) -> None:
    # A statement outlives the gateway's enrolment, so the enrolment is checked at the statement's time of issue.
    statement = UserStatement.FromString(body)
    former = {key: role for key, (role, until_s) in replaced.items() if statement.issued_s < until_s}
    signer = verified_enrolment(statement.enrolment, {**former, **issuers}, realm, statement.issued_s)
    distrust.check(signer, statement.issued_s)
    if not verified(signer.key, DOMAIN + body, signature):
        raise Unauthorized(f"the statement was not signed by node {signer.node!r}, or has been altered")
    if statement.renews:
        if signer.role not in RENEWERS:
            raise Unauthorized(f"node {signer.node!r} has renewed the statement, but is no enroller or operator")
        renewed = SignedUserStatement.FromString(statement.renews)
        first = UserStatement.FromString(renewed.statement)
        if first.renews or _claims(first) != _claims(statement):
            raise Unauthorized(f"the renewal by node {signer.node!r} differs from the gateway's statement")
        _verify(issuers, replaced, distrust, realm, renewed.statement, renewed.signature)
        return
    if not signer.gateway:
        raise Unauthorized(f"node {signer.node!r} has signed the statement, but is not enrolled as a gateway")
    if not signer.hosts(statement.client):
        raise Unauthorized(f"the gateway {signer.node!r} is not enrolled for the client {statement.client!r}")


def _claims(statement: UserStatement) -> tuple[str, ...]:
    return statement.issuer, statement.subject, statement.client, statement.chain
