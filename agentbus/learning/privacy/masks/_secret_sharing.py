"""The cryptography of masks: key agreement, key streams, and secret sharing (Shamir 1979, "How to share a secret").

A secret is a number below 2^255 - 19. It serves as a private key of X25519 (RFC 7748), and its shares are computed
modulo the same prime. For a hundred learners, this is a thousand times faster than bytewise shares in GF(2^128).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import prod

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

PRIME = 2**255 - 19
SIZE = 32
"""Bytes of a secret, a share or a key."""


def public(secret: int) -> bytes:
    """The public key of a secret."""
    return _private(secret).public_key().public_bytes_raw()


def agreed(secret: int, key: bytes) -> bytes:
    """Return the shared secret with the owner of the public `key`. Raises `ValueError` for an invalid key."""
    return _private(secret).exchange(X25519PublicKey.from_public_bytes(key))


def stream(material: bytes, round_id: bytes) -> CipherContext:
    """Derive a mask from a secret: the key stream of AES-128 in counter mode, which is faster than ChaCha20."""
    return Cipher(algorithms.AES(_derived(material, round_id, b"mask")[:16]), modes.CTR(bytes(16))).encryptor()


def seal(material: bytes, round_id: bytes, sender: int, data: bytes) -> bytes:
    """Encrypt the only message that `sender` sends to the learner with which it shares `material`."""
    return _cipher(material, round_id).encrypt(_nonce(sender), data, None)


def unseal(material: bytes, round_id: bytes, sender: int, data: bytes) -> bytes:
    """Decrypt the result of `seal`. Raises `ValueError` for any other data."""
    try:
        return _cipher(material, round_id).decrypt(_nonce(sender), data, None)
    except InvalidTag:
        raise ValueError("shares of another learner or round") from None


def share(secret: int, threshold: int, among: int, draw: Callable[[int], int]) -> list[bytes]:
    """Split a secret into `among` shares. Any `threshold` of them recover it, and fewer reveal nothing.

    Args:
        draw: returns a random integer from 0 to below its argument.
    """
    factors = [draw(PRIME) for _ in range(threshold - 1)]
    found: list[bytes] = []
    for at in range(1, among + 1):
        value = 0
        for factor in factors:
            value = (value + factor) * at % PRIME
        found.append(as_bytes((value + secret) % PRIME))
    return found


def weights(holders: Sequence[int]) -> list[int]:
    """Return the Lagrange coefficients for the shares of these holders, who are counted from 0."""
    places = [each + 1 for each in holders]
    return [
        prod(other for other in places if other != at)
        * pow(prod(other - at for other in places if other != at), -1, PRIME)
        % PRIME
        for at in places
    ]


def recovered(shares: Sequence[bytes], by: Sequence[int]) -> int:
    """Recover a secret from shares, given the `weights` of their holders."""
    return sum(int.from_bytes(each, "little") * weight for each, weight in zip(shares, by, strict=True)) % PRIME


def as_bytes(secret: int) -> bytes:
    """Encode a secret or a share for the wire."""
    return secret.to_bytes(SIZE, "little")


def _private(secret: int) -> X25519PrivateKey:
    return X25519PrivateKey.from_private_bytes(as_bytes(secret))


def _cipher(material: bytes, round_id: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(_derived(material, round_id, b"shares"))


def _nonce(sender: int) -> bytes:
    return sender.to_bytes(12, "little")


def _derived(material: bytes, round_id: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), SIZE, round_id, b"agentbus " + purpose).derive(material)
