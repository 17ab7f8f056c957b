"""Statements of origin, signed by their creator and read by others.

A statement without a signature is a claim of whoever hands it on, and so is one whose signer is not known here. Both
are read, and marked as claims wherever they are shown. A false signature is an error.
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
        """Tells others which key to try, for example its NKEY."""
        ...

    @property
    def public_key(self) -> bytes:
        """What others verify with: 32 bytes."""
        ...

    def sign(self, data: bytes) -> bytes:
        """The signature: 64 bytes."""
        ...


Check = Callable[[Origin, bytes, bytes], bool | None]
"""Called with an origin, the signed bytes and a signature. True: the key of the origin's node has signed, and this node
may speak for the agent. False: it has not. None: nobody here knows the node's key."""


class Proof(Enum):
    """What proves a statement. The values are for people."""

    SIGNED = "signed"
    UNKNOWN = "a claim: its signer is not known here"
    NONE = "a claim: not signed"


class OriginClaim(NamedTuple):
    """A statement that was read."""

    origin: Origin
    proof: Proof


def stated(origin: Origin, signer: EnvelopeSigner | None) -> bytes:
    """The statement in its envelope, to be kept and handed on with the artifact; without a signer it is not signed.

    Raises:
        ContentInvalid: too many inputs.
    """
    payload = encode_statement(origin)
    signatures = [] if signer is None else [EnvelopeSignature(signer.key_id, signer.sign(signable(payload)))]
    return encode_envelope(payload, signatures)


def read_claim(envelope: bytes, cid: Cid, check: Check | None) -> OriginClaim:
    """The statement that came with an artifact. One valid signature is enough, as DSSE has it.

    Args:
        envelope: the result of `stated`, from anywhere.
        cid: the artifact that it came with.
        check: verifies signatures; None: there is no identity here that could.

    Raises:
        ContentInvalid: it is none, is about another artifact, or its signatures are false.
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
