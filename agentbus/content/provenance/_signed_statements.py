"""Sign provenance statements, and verify the statements of other nodes.

A statement that is unsigned, or whose signer is unknown, is accepted but always shown as a mere claim. An invalid
signature is an error.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple, Protocol

from ...errors import ContentInvalid
from .._cid import Cid
from ._dsse_envelope import AGAIN, EnvelopeSignature, decode_envelope, encode_envelope, signable
from ._in_toto_statement import Origin, decode_statement, encode_statement


class EnvelopeSigner(Protocol):
    """A node's Ed25519 key."""

    @property
    def key_id(self) -> str:
        """A hint that identifies the key, for example its NKEY."""
        ...

    @property
    def public_key(self) -> bytes:
        """The public key, which has 32 bytes."""
        ...

    def sign(self, data: bytes) -> bytes:
        """Return a signature of 64 bytes."""
        ...


Check = Callable[[Origin, bytes, bytes], bool | None]
"""Verifies a signature, given the origin, the signed bytes and the signature.

It returns True if the origin's node has signed and may act for the agent, None if the node's key is unknown, and
otherwise False.
"""


class Proof(Enum):
    """How well a statement is proven. The values are shown to users."""

    SIGNED = "signed"
    UNKNOWN = "a claim: its signer is not known here"
    NONE = "a claim: not signed"


class OriginClaim(NamedTuple):
    """A decoded statement with the result of its verification."""

    origin: Origin
    proof: Proof


def stated(origin: Origin, signer: EnvelopeSigner | None) -> bytes:
    """Return the statement in its envelope, signed if there is a `signer`. Raises `ContentInvalid` for too
    many inputs.
    """
    payload = encode_statement(origin)
    signatures = [] if signer is None else [EnvelopeSignature(signer.key_id, signer.sign(signable(payload)))]
    return encode_envelope(payload, signatures)


def read_claim(envelope: bytes, cid: Cid, check: Check | None) -> OriginClaim:
    """Decode and verify the statement of an artifact. As DSSE specifies, one valid signature is enough.

    Args:
        envelope: An untrusted result of `stated`.
        cid: The artifact that the statement came with.
        check: Verifies signatures, or None if this node has no identity.

    Raises:
        ContentInvalid: The statement is malformed, is about another artifact, or has only invalid signatures.
    """
    payload, signatures = decode_envelope(envelope)
    origin = decode_statement(payload)
    if origin.cid != cid:
        raise ContentInvalid(f"the statement that came with {cid} is about {origin.cid}. {AGAIN}")
    if not signatures:
        return OriginClaim(origin, Proof.NONE)
    signed = signable(payload)
    found = {None if check is None else check(origin, signed, signature.value) for signature in signatures}
    if True in found:
        return OriginClaim(origin, Proof.SIGNED)
    if None in found:
        return OriginClaim(origin, Proof.UNKNOWN)
    raise ContentInvalid(f"the statement about {cid} was not signed by node {origin.node!r}, which it names. {AGAIN}")
