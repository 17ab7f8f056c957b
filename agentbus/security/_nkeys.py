"""Ed25519 key pairs in the NKEY format of NATS: base32, with a prefix letter for the key's purpose.

A key pair shows only its public key when it is printed, logged or compared, and can't be pickled or copied by accident.
Only `reveal_seed` returns the secret.

Reference: nats-architecture-and-design, ADR-14 (JWT libraries and NKEYs); RFC 8032.
"""

# nkeys has no type annotations.
# pyright: reportUnknownMemberType=false

from __future__ import annotations

import json
import os
from base64 import b32decode, b32encode
from enum import Enum
from functools import lru_cache
from pathlib import Path
from typing import NoReturn, Self

import nkeys
from nacl.bindings import (
    crypto_scalarmult,
    crypto_sign,
    crypto_sign_ed25519_pk_to_curve25519,
    crypto_sign_ed25519_sk_to_curve25519,
    crypto_sign_open,
)
from nacl.exceptions import BadSignatureError, CryptoError
from nacl.signing import SigningKey

from .._support._file_operations import open_file, permissions, restrict_command
from .._support._state_folders import remove_group_access
from .._text._secret_masking import register_if_secret
from ..errors import ConfigurationError, Unauthorized

SEED_BYTES = 32
SIGNATURE_BYTES = 64
KEY_BYTES = 32


class Kind(Enum):
    """The purpose of a key pair."""

    OPERATOR = "O"
    ACCOUNT = "A"
    USER = "U"
    SERVER = "N"

    @property
    def prefix(self) -> int:
        """The prefix byte in the NKEY format."""
        return {"O": nkeys.PREFIX_BYTE_OPERATOR, "A": nkeys.PREFIX_BYTE_ACCOUNT, "U": nkeys.PREFIX_BYTE_USER}.get(
            self.value, nkeys.PREFIX_BYTE_SERVER
        )


class KeyPair:
    """A secret Ed25519 key and its public key.

    Args:
        seed: 32 random bytes.
        kind: The purpose of the key pair.

    Attributes:
        kind: The purpose of the key pair.
        key: The public key, 32 bytes.
        public: The public key as an NKEY of 56 characters.
    """

    __slots__ = ("_secret", "key", "kind", "public")

    def __init__(self, seed: bytes, kind: Kind = Kind.USER) -> None:
        signing = SigningKey(seed)
        self.kind = kind
        self.key = bytes(signing.verify_key)
        self._secret = bytes(signing) + self.key  # This is the layout that libsodium expects.
        self.public = public_nkey(self.key, kind)

    @classmethod
    def create(cls, kind: Kind = Kind.USER) -> Self:
        """Generate a key pair from the operating system's random numbers."""
        return cls(os.urandom(SEED_BYTES), kind)

    @classmethod
    def from_seed(cls, text: str, kind: Kind = Kind.USER) -> Self:
        """Create a key pair from a secret NKEY seed, which starts with ``SU`` for a user.

        Raises `ConfigurationError`, whose message never shows the seed.
        """
        text = text.strip()
        wrong = f"not a {kind.name.lower()}'s NKEY seed, or mistyped. A valid seed starts with S{kind.value}"
        try:
            prefix, raw = nkeys.decode_seed(text.encode())
            found = cls(bytes(raw), kind)
        except Exception:  # nkeys, base64 and PyNaCl each raise their own types.
            raise ConfigurationError(wrong) from None
        if prefix != kind.prefix or found.reveal_seed() != text:  # nkeys does not verify the checksum.
            raise ConfigurationError(wrong)
        return found

    @classmethod
    def load(cls, path: Path | str, kind: Kind = Kind.USER) -> Self:
        """Load a key pair from a file that only its owner and group may read. Raises `ConfigurationError`."""
        path = Path(path)
        try:
            text = read_private(path)
        except OSError as error:
            raise ConfigurationError(
                f"no key in {path}: {error.strerror}; create one with agentbus identity new"
            ) from None
        if text.lstrip().startswith("{"):  # The file of an enrolled identity also contains its key.
            try:
                text = str(json.loads(text)["seed"])
            except ValueError, KeyError, TypeError:
                raise ConfigurationError(f"{path} holds no key. Create one with agentbus identity new") from None
        try:
            return cls.from_seed(text, kind)
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error}") from None

    @classmethod
    def from_environment(cls, name: str = "AGENTBUS_SEED", kind: Kind = Kind.USER) -> Self | None:
        """Read the seed from an environment variable, or return None if it is not set. Raises `ConfigurationError`."""
        text = os.environ.get(name)
        if text is None:
            return None
        try:
            return cls.from_seed(text, kind)
        except ConfigurationError as error:
            raise ConfigurationError(f"the environment variable {name}: {error}") from None

    def save(self, path: Path | str) -> None:
        """Save the key pair to a new file of mode 0600. Raises `ConfigurationError` if the file exists."""
        path = Path(path)
        try:
            handle = open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        except FileExistsError:
            raise ConfigurationError(
                f"{path} already exists, and a key is never overwritten. Choose another path."
            ) from None
        except OSError as error:
            raise ConfigurationError(f"can't write the key to {path}: {error.strerror}") from None
        with os.fdopen(handle, "w") as file:
            file.write(self.reveal_seed() + "\n")

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte Ed25519 signature of a message."""
        return crypto_sign(message, self._secret)[:SIGNATURE_BYTES]

    def shared_with(self, key: bytes) -> bytes:
        """Compute the 32-byte X25519 secret that this key pair shares with another public key.

        Both keys are converted from Ed25519 by libsodium. Raises `Unauthorized` if the other key is not valid.
        """
        try:
            theirs = _x25519(key)
            return crypto_scalarmult(crypto_sign_ed25519_sk_to_curve25519(self._secret), theirs)
        except CryptoError, TypeError, ValueError:
            raise Unauthorized(f"{key[:KEY_BYTES].hex()} is not a valid Ed25519 public key for encryption") from None

    def reveal_seed(self) -> str:
        """Return the secret key as an NKEY seed."""
        return nkeys.encode_seed(self._secret[:SEED_BYTES], self.kind.prefix).decode()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyPair) and self.public == other.public

    def __hash__(self) -> int:
        return hash(self.public)

    def __repr__(self) -> str:
        return f"<{self.kind.name.lower()} {self.public}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a key pair is not pickled or copied. Use save(), or pass the object itself.")


def read_private(path: Path) -> str:
    """Read a file that only its owner may change, and only its owner and its group may read.

    Container platforms mount secrets with such a group. The permissions are checked on the opened file, so replacing
    the path meanwhile does no harm.

    Raises:
        ConfigurationError: Everybody may read the file, others may change it, or it is not UTF-8.
        OSError: The file cannot be read.
    """
    register_if_secret(path)
    with path.open(encoding="utf-8-sig") as file:
        if permissions(file.fileno()) & 0o020:
            remove_group_access(path)
        if (mode := permissions(file.fileno())) & 0o027:
            access = "changed" if mode & 0o022 else "read"
            raise ConfigurationError(f"{path} can be {access} by others. Run: {restrict_command(path)}")
        try:
            return file.read()
        except UnicodeDecodeError:
            raise ConfigurationError(
                f"{path} is not UTF-8 text. Check that it is the right file, and save it as UTF-8."
            ) from None


def public_nkey(key: bytes, kind: Kind = Kind.USER) -> str:
    """Convert a public key of 32 bytes to an NKEY. The NKEY of a user starts with ``U``."""
    body = bytes([kind.prefix]) + key
    return b32encode(body + _checksum(body)).decode().rstrip("=")


def key_of(public: str, kind: Kind = Kind.USER) -> bytes:
    """Converts a public NKEY to its 32 bytes. Raises `ConfigurationError`."""
    try:
        raw = b32decode(public + "=" * (-len(public) % 8))
    except ValueError:
        raw = b""
    if len(raw) != KEY_BYTES + 3 or raw[0] != kind.prefix or raw[-2:] != _checksum(raw[:-2]):
        raise ConfigurationError(
            f"{public[:60]!r} is not the public NKEY of a {kind.name.lower()}: "
            f"it must have 56 letters and start with {kind.value}"
        )
    return raw[1:-2]


@lru_cache(maxsize=2048)  # The conversion takes twice as long as the key agreement.
def _x25519(key: bytes) -> bytes:
    return crypto_sign_ed25519_pk_to_curve25519(key)


def _checksum(body: bytes) -> bytes:
    return nkeys.crc16(bytearray(body)).to_bytes(2, "little")


def verified(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether a signature is valid for this key and message."""
    if len(key) != KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False  # libsodium would read past the end of a short value.
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError:
        return False
    return True
