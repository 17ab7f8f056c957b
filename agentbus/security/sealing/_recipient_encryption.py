"""Encryption for one recipient: X25519 between two identities, then XChaCha20-Poly1305.

Both Ed25519 identity keys are converted to X25519, so nobody needs a second key. The message's key is
BLAKE2b-256(X25519(sender, recipient), sender, recipient). Only these two can compute it, so the recipient can
authenticate the sender, but cannot prove the sender to others. There is no forward secrecy: a stolen key decrypts all
earlier messages to and from its owner.

Reference: libsodium, `crypto_sign_ed25519_pk_to_curve25519`, `crypto_kx` (the order of what is hashed),
`crypto_aead_xchacha20poly1305_ietf`; draft-irtf-cfrg-xchacha.
"""

from __future__ import annotations

import os
from hashlib import blake2b

from google.protobuf.message import DecodeError, Message
from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_decrypt, crypto_aead_xchacha20poly1305_ietf_encrypt
from nacl.exceptions import CryptoError

from ...declared._sender_conflicts import parse_with_declaration, with_declaration
from ...errors import SchemaMismatch, Unauthorized
from ...messaging._encoding._serialization import full_name
from .._nkeys import KeyPair, public_nkey
from ._codec import Sealed, header

NONCE_BYTES = 24
_PERSON = b"agentbus seal v1"


def seal(message: Message, *, to: bytes, sender: KeyPair, context: str = "") -> Sealed:
    """Encrypts a message for one recipient.

    The cipher is XChaCha20-Poly1305. See docs/wire.md#encrypted-payloads.

    The holder of the recipient's private key can forge a message to that recipient. To prove the sender to a third
    party, use a signature.

    Args:
        to: The recipient's Ed25519 public key, 32 bytes.
        sender: The key pair that proves the sender.
        context: A string that decryption needs, but that is not sent, such as a job's id.

    Raises:
        Unauthorized: `to` is not a valid Ed25519 key.
    """
    # NaCl's ``box`` is not used, because it has no associated data.
    sealed = Sealed(sender=sender.key, to=to, type=full_name(message), nonce=os.urandom(NONCE_BYTES))
    sealed.body = encrypted(message, sealed, context, _key_between(sender, to, sender.key, to))
    return sealed


def unseal[M: Message](
    sealed: Sealed, kind: type[M], pair: KeyPair, *, sender: bytes | None = None, context: str = ""
) -> M:
    """Decrypt a message of the type `kind` for `pair`. If this succeeds, you can trust ``sealed.sender``.

    Args:
        sender: The expected sender's public key. With None, the caller must check ``sealed.sender``.
        context: As for `seal`.

    Raises:
        Unauthorized: The message was altered, or has a different recipient, type, sender or context.
        SchemaMismatch: The decrypted bytes are not a message of the type `kind`.
    """
    if sealed.group or sealed.to != pair.key:
        whom = f"group {sealed.group!r}" if sealed.group else "another"
        raise Unauthorized(f"a {sealed.type} that is sealed to {whom}, not to {pair.public}")
    if sender is not None and sealed.sender != sender:
        raise Unauthorized(f"a {sealed.type} from another sender than {public_nkey(sender)}")
    return decrypted(sealed, kind, context, _key_between(pair, sealed.sender, sealed.sender, pair.key))


def encrypted(message: Message, sealed: Sealed, context: str, key: bytes) -> bytes:
    """Encrypts the body of a `Sealed` whose other fields are set."""
    return crypto_aead_xchacha20poly1305_ietf_encrypt(
        with_declaration(message), header(sealed, context), sealed.nonce, key
    )


def decrypted[M: Message](sealed: Sealed, kind: type[M], context: str, key: bytes) -> M:
    """Decrypts the message in the body. Raises `Unauthorized`, `SchemaMismatch`."""
    if sealed.type != full_name(kind):
        raise Unauthorized(f"a sealed {sealed.type}, not a {full_name(kind)}")
    try:
        payload = crypto_aead_xchacha20poly1305_ietf_decrypt(sealed.body, header(sealed, context), sealed.nonce, key)
    except CryptoError, ValueError, TypeError:
        raise Unauthorized(
            f"a sealed {sealed.type} can't be opened: it was altered, or has a different sender or context"
        ) from None
    try:
        return parse_with_declaration(kind, payload)
    except DecodeError as error:
        raise SchemaMismatch(f"the content is not a {sealed.type}: {error}") from None


def _key_between(mine: KeyPair, other: bytes, sender: bytes, to: bytes) -> bytes:
    return blake2b(mine.shared_with(other) + sender + to, digest_size=32, person=_PERSON).digest()
