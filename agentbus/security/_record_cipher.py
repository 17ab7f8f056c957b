"""Encrypts the records of calls with XChaCha20-Poly1305. See `messaging._durable._records._sealing`."""

from __future__ import annotations

from nacl.exceptions import CryptoError
from nacl.secret import Aead

from ..errors import Unauthorized


class XChaChaCipher:
    """Implements `RecordCipher`. Each message has a random nonce."""

    def encrypt(self, key: bytes, content: bytes) -> bytes:
        return bytes(Aead(key).encrypt(content))

    def decrypt(self, key: bytes, encrypted: bytes) -> bytes:
        try:
            return Aead(key).decrypt(encrypted)
        except CryptoError:
            raise Unauthorized("a record of calls was written with another key, or has been altered") from None
