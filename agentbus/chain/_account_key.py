"""The secp256k1 key of an account on a chain, and signatures of hashes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from .._support._file_operations import lock, unlock
from ..errors import ChainUnavailable, ConfigurationError
from ._libraries import Account, BadSignature, PrivateKey, Signature

LOCK_POLL_S = 0.05
_CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
_REMEDY = "A key file holds 64 hexadecimal digits. Create one with: (umask 077; openssl rand -hex 32 > chain.key)"


class AccountKey:
    """A private key from a file. No error shows the file's content.

    Attributes:
        address: The account's address, with a checksum.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        if not isinstance(path, str | os.PathLike) or _secret(os.fspath(path)):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError("the key must be the path of a file. Store the key in a file, and give its path")
        self.path = Path(path).absolute()
        try:
            with self.path.open("rb") as file:
                secret = _secret(file.read(1024).decode("utf-8-sig"))
        except OSError as error:
            raise ConfigurationError(f"the key file {path} cannot be read: {error.strerror}. {_REMEDY}") from None
        except UnicodeDecodeError:  # This error would show bytes of the key.
            raise ConfigurationError(f"the key file {path} is not UTF-8 text. Save it as UTF-8. {_REMEDY}") from None
        if not 0 < int.from_bytes(secret) < _CURVE_ORDER:
            raise ConfigurationError(f"{path} does not hold a private key. {_REMEDY}")
        self._key = PrivateKey(secret)
        self._account: Any = Account.from_key(secret)
        self.address: str = self._account.address

    def sign_transaction(self, fields: dict[str, Any]) -> bytes:
        return bytes(self._account.sign_transaction(fields).raw_transaction)

    def sign(self, digest: bytes) -> bytes:
        """Return r, s and the recovery id, in 65 bytes."""
        return self._key.sign_msg_hash(digest).to_bytes()

    @asynccontextmanager
    async def exclusive(self, timeout_s: float) -> AsyncGenerator[None]:
        """Lock the key file, so that tasks and processes do not give two transactions the same nonce."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        try:
            descriptor = os.open(self.path, os.O_RDONLY)
        except OSError as error:
            raise ConfigurationError(
                f"the key file {self.path} cannot be locked: {error.strerror}. Restore it"
            ) from None
        try:
            while not lock(descriptor):
                if loop.time() > deadline:
                    raise ChainUnavailable(
                        f"other transactions of {self.address} have taken more than {timeout_s:g} s, so nothing was "
                        "sent. Try again, or raise timeout_s"
                    )
                await asyncio.sleep(LOCK_POLL_S)
            yield
        finally:
            unlock(descriptor)
            os.close(descriptor)


def signer_of(digest: bytes, signature: bytes) -> str | None:
    """Return the address that has signed a hash, or None if the EVM would not accept the signature."""
    if len(signature) != 65 or signature[64] > 1:
        return None
    try:
        return Signature(signature).recover_public_key_from_msg_hash(digest).to_checksum_address()
    except BadSignature:
        return None


def _secret(text: str) -> bytes:
    try:
        secret = bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError:
        return b""
    return secret if len(secret) == 32 else b""
