"""Join tokens, with which any number of nodes can enroll themselves. This module does no I/O.

A token holds an identity of the role ``joiner``, with which a node connects, and a *grant*. The grant allows the
joiner's key to admit nodes, optionally only for certain agents. The grant is signed with a key that is derived from the
realm's join key. Enrollers need only the public half of that key, so the operator can replace all tokens over the bus
without sending a secret. The joiner's key identifies the token, and revoking that key revokes the token.

A grant with an expiry or the gateway mark is signed in a second format, which covers these terms.

A node's key is random, and is not derived from the token. Otherwise a stolen token would reveal the keys of all nodes
that have joined with it, and replacing the token would not help.
"""

from __future__ import annotations

import hmac
import json
import zlib
from base64 import b64decode, b64encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256

from ...errors import ConfigurationError, Refused
from .._credentials import Credentials, RealmFile
from .._nkeys import KEY_BYTES, SIGNATURE_BYTES, KeyPair, verified

PREFIX = "abjoin1."
_GRANT, _PROOF = b"agentbus join grant v1\0", b"agentbus join proof v1\0"
_GRANT_V2 = b"agentbus join grant v2\0"
_MAX_BYTES = 1 << 20
NEW_TOKEN = "Create a new token with: agentbus realm join-token DIR --agent NAME"


def granting_key(join_key: str) -> KeyPair:
    """Derive the key that signs the grants of a realm's tokens."""
    return KeyPair(hmac.digest(join_key.encode(), _GRANT, sha256))


def token_id(key: bytes) -> str:
    """Return the id of the token that has this public key. The id is not secret."""
    return key[:6].hex()


@dataclass(frozen=True, slots=True)
class JoinGrant:
    """The terms of a token.

    Attributes:
        key: The token's public key.
        names: The allowed agents. Without names, any agent is allowed.
        expires_s: The expiry time in seconds since 1970, or 0.
        gateway: Whether the token's nodes get the gateway mark.
    """

    key: bytes
    names: tuple[str, ...] = ()
    expires_s: int = 0
    gateway: bool = False

    def encode(self) -> bytes:
        if not self.expires_s and not self.gateway:
            return self.key + " ".join(self.names).encode()
        return self.key + json.dumps([self.names, self.expires_s, self.gateway]).encode()

    @classmethod
    def decode(cls, body: bytes) -> JoinGrant:
        key, terms = _split(body, KEY_BYTES)
        if _domain(body) == _GRANT:
            return cls(key, tuple(terms.decode().split()))
        names, expires_s, gateway = json.loads(terms)
        return cls(key, tuple(names), expires_s, gateway)


def _domain(body: bytes) -> bytes:
    return _GRANT_V2 if body.startswith(b"[", KEY_BYTES) else _GRANT


@dataclass(frozen=True, slots=True, repr=False)
class JoinToken:
    """A parsed token. `grant` is a signature, followed by an encoded `JoinGrant`."""

    joiner: Credentials
    grant: bytes

    @classmethod
    def create(
        cls, joiner: Credentials, join_key: str, names: Sequence[str], *, expires_s: int = 0, gateway: bool = False
    ) -> JoinToken:
        """Create a token for these agents, or for any agent if `names` is empty."""
        body = JoinGrant(joiner.pair.key, tuple(names), expires_s, gateway).encode()
        return cls(joiner, granting_key(join_key).sign(_domain(body) + body) + body)

    @property
    def id(self) -> str:
        return token_id(self.joiner.pair.key)

    @property
    def terms(self) -> JoinGrant:
        """The decoded grant. Its signature is not verified."""
        return JoinGrant.decode(self.grant[SIGNATURE_BYTES:])

    def encode(self) -> str:
        """Return the secret text of the token."""
        joiner = self.joiner
        binary = [b64encode(each).decode() for each in (joiner.enrolment, self.grant)]
        fields = [joiner.pair.reveal_seed(), joiner.jwt, joiner.realm.as_json(), *binary]
        return PREFIX + urlsafe_b64encode(zlib.compress(json.dumps(fields).encode(), 9)).decode().rstrip("=")

    @classmethod
    def decode(cls, text: str) -> JoinToken:
        """Parse a token, which may contain line breaks. Raises `ConfigurationError`, which never shows the token."""
        try:
            data = "".join(text.split()).removeprefix(PREFIX)
            unpacker = zlib.decompressobj()
            fields = unpacker.decompress(urlsafe_b64decode(data + "=" * (-len(data) % 4)), _MAX_BYTES)
            if not unpacker.eof:
                raise ValueError("the checksum is missing")
            seed, jwt, realm, enrolment, grant = json.loads(fields)
            joiner = Credentials(
                pair=KeyPair.from_seed(seed), jwt=jwt, enrolment=b64decode(enrolment), realm=RealmFile.of_json(realm)
            )
            return cls(joiner, b64decode(grant))
        except ValueError, TypeError, AttributeError, zlib.error, ConfigurationError:
            raise ConfigurationError(f"the join token is incomplete or mistyped. {NEW_TOKEN}") from None

    def proof(self, application: bytes) -> bytes:
        """Return the proof that this token admits the node of an application."""
        return _PROOF + self.joiner.pair.sign(_PROOF + application) + self.grant


def is_token_proof(proof: bytes) -> bool:
    """Return whether a newcomer's proof comes from a token, and not from the join key itself."""
    return proof.startswith(_PROOF)


def verified_grant(proof: bytes, application: bytes, granter: bytes) -> JoinGrant | None:
    """Return the terms of the token that has signed an application, or None unless `granter` has granted that token."""
    signature, grant = _split(proof.removeprefix(_PROOF), SIGNATURE_BYTES)
    grant_signature, body = _split(grant, SIGNATURE_BYTES)
    if not verified(granter, _domain(body) + body, grant_signature):
        return None
    terms = JoinGrant.decode(body)
    return terms if verified(terms.key, _PROOF + application, signature) else None


def check_token_proof(proof: bytes, application: bytes, names: Sequence[str], granter: bytes) -> None:
    """Raise `Refused` unless a token of the granting key `granter` allows this application and its agent names."""
    if (grant := verified_grant(proof, application, granter)) is None:
        raise Refused(f"the join token has been replaced. {NEW_TOKEN}")
    if grant.names and (others := [name for name in names if name not in grant.names]):
        raise Refused(
            f"the join token allows only the agents {', '.join(grant.names)}, and not "
            f"{', '.join(others)}. {NEW_TOKEN}, and add --heal for the self-healing services."
        )


def _split(data: bytes, size: int) -> tuple[bytes, bytes]:
    return data[:size], data[size:]
