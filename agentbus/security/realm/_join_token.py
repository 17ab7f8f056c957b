"""Join tokens, with which any number of nodes can enroll themselves. This module does no I/O.

A token holds an identity of the role ``joiner``, with which a node connects, and a *grant*. The grant allows the
joiner's key to admit nodes, optionally only for certain agents. The grant is signed with a key that is derived from the
realm's join key. Enrollers need only the public half of that key, so the operator can replace all tokens over the bus
without sending a secret.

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
_MAX_BYTES = 1 << 20
_NEW_TOKEN = "Create a new token with: agentbus realm join-token DIR"


def granting_key(join_key: str) -> KeyPair:
    """Derive the key that signs the grants of a realm's tokens."""
    return KeyPair(hmac.digest(join_key.encode(), _GRANT, sha256))


@dataclass(frozen=True, slots=True, repr=False)
class JoinToken:
    """A parsed token. `grant` is a signature, followed by the joiner's public key and the allowed agent names."""

    joiner: Credentials
    grant: bytes

    @classmethod
    def create(cls, joiner: Credentials, join_key: str, names: Sequence[str]) -> JoinToken:
        """Create a token for these agents, or for any agent if `names` is empty."""
        body = joiner.pair.key + " ".join(names).encode()
        return cls(joiner, granting_key(join_key).sign(_GRANT + body) + body)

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
        except (ValueError, TypeError, AttributeError, zlib.error, ConfigurationError):
            raise ConfigurationError(f"the join token is incomplete or mistyped. {_NEW_TOKEN}") from None

    def proof(self, application: bytes) -> bytes:
        """Return the proof that this token admits the node of an application."""
        return _PROOF + self.joiner.pair.sign(_PROOF + application) + self.grant


def is_token_proof(proof: bytes) -> bool:
    """Return whether a newcomer's proof comes from a token, and not from the join key itself."""
    return proof.startswith(_PROOF)


def check_token_proof(proof: bytes, application: bytes, names: Sequence[str], granter: bytes) -> None:
    """Raise `Refused` unless a token of the granting key `granter` allows this application and its agent names."""
    signature, grant = _split(proof.removeprefix(_PROOF), SIGNATURE_BYTES)
    grant_signature, body = _split(grant, SIGNATURE_BYTES)
    key, allowed = _split(body, KEY_BYTES)
    if not verified(granter, _GRANT + body, grant_signature) or not verified(key, _PROOF + application, signature):
        raise Refused(f"the join token has been replaced. {_NEW_TOKEN}")
    if allowed and (others := [name for name in names if name not in allowed.decode().split()]):
        raise Refused(
            f"the join token allows only the agents {', '.join(allowed.decode().split())}, and not "
            f"{', '.join(others)}. {_NEW_TOKEN} --agent NAME, and add --heal for the self-healing services."
        )


def _split(data: bytes, size: int) -> tuple[bytes, bytes]:
    return data[:size], data[size:]
