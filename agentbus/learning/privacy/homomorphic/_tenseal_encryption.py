"""Encrypt, add and decrypt vectors of integers with TenSEAL, in blocks of 4096 numbers.

Each block travels as its length followed by a SEAL ciphertext. TenSEAL's own header is left out, because TenSEAL
crashes on an invalid header, whereas SEAL validates its input.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Any

import numpy as np
import tenseal as _tenseal
from numpy.typing import NDArray

SLOTS = 4096
"""The numbers in a block, which is the degree of the polynomials."""
MODULUS = 4_294_828_033
"""Sums are exact between -MODULUS / 2 and MODULUS / 2: the greatest prime below 2^32 that is 1 modulo 2 * SLOTS."""
PRIMES = (48, 20)
"""The bits of the ciphertext modulus, and of a second prime that SEAL requires but sums do not use. 128 bits of
security allow 109 bits in total. 48 bits leave 16 for the noise of the added ciphertexts.
"""

_HEADER = b"\x0a\x02\x80\x20\x12"  # protobuf: field 1, the packed size 4096; field 2, of the length that follows
_LENGTH = Struct("<I")
_LONGEST = 1 << 21
tenseal: Any = _tenseal


def new_key() -> bytes:
    """Generate a secret key, together with the parameters for encryption and decryption."""
    return _saved(secret=True)


class Cipher:
    """Encrypts and decrypts with a secret key.

    Args:
        key: the result of `new_key`. Anything else raises `ValueError`.
    """

    def __init__(self, key: bytes) -> None:
        try:
            self._context = tenseal.context_from(key, 1)
        except (RuntimeError, ValueError) as error:
            raise ValueError(f"no key: {error}") from None

    def encrypt(self, numbers: NDArray[np.int64]) -> bytes:
        """Encrypt integers. The last block is padded with zeros."""
        padded = np.pad(numbers, (0, -numbers.size % SLOTS)).reshape(-1, SLOTS)
        return _joined(tenseal.bfv_vector(self._context, block.tolist()) for block in padded)

    def decrypt(self, data: bytes) -> NDArray[np.int32]:
        """Decrypt integers, including the padding. Raises `ValueError` for an invalid ciphertext."""
        blocks = [np.array(each.decrypt(), np.int32) for each in _loaded(self._context, data)]
        return np.concatenate(blocks) if blocks else np.zeros(0, np.int32)


class Sum:
    """Adds ciphertexts without a key.

    Args:
        size: the number of integers in each ciphertext.
    """

    def __init__(self, size: int) -> None:
        self._context = tenseal.context_from(_saved(secret=False), 1)
        self._count = -(-size // SLOTS)
        self._blocks: list[Any] = []

    def add(self, data: bytes) -> None:
        """Add a ciphertext. Raises `ValueError`, and leaves the sum unchanged, if it is invalid or has another size."""
        blocks = list(_loaded(self._context, data))
        if len(blocks) != self._count:
            raise ValueError(f"a ciphertext of {len(blocks)} blocks, not {self._count}")
        if not self._blocks:
            self._blocks = blocks
            return
        for total, block in zip(self._blocks, blocks, strict=True):
            total.add_(block)

    def ciphertext(self) -> bytes:
        """The encrypted sum."""
        return _joined(self._blocks)


def _saved(*, secret: bool) -> bytes:
    """Serialize the parameters, with or without a new secret key."""
    context = tenseal.context(
        tenseal.SCHEME_TYPE.BFV,
        SLOTS,
        MODULUS,
        coeff_mod_bit_sizes=list(PRIMES),
        encryption_type=tenseal.ENCRYPTION_TYPE.SYMMETRIC,
        n_threads=1,
    )
    return context.serialize(
        save_public_key=False, save_secret_key=secret, save_galois_keys=False, save_relin_keys=False
    )


def _joined(blocks: Iterable[Any]) -> bytes:
    parts: list[bytes] = []
    for block in blocks:
        body = block.serialize()[len(_HEADER) + 3 :]
        parts += _LENGTH.pack(len(body)), body
    return b"".join(parts)


def _loaded(context: Any, data: bytes) -> Iterator[Any]:
    at = 0
    while at < len(data):
        if at + _LENGTH.size > len(data):
            raise ValueError("a ciphertext that was cut off")
        (length,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size
        if not length < _LONGEST or at + length > len(data):
            raise ValueError(f"a block of {length} bytes")
        varint = bytes((length & 127 | 128, length >> 7 & 127 | 128, length >> 14))
        try:
            yield tenseal.bfv_vector_from(context, _HEADER + varint + data[at : at + length])
        except (RuntimeError, ValueError) as error:
            raise ValueError(f"no ciphertext: {error}") from None
        at += length
