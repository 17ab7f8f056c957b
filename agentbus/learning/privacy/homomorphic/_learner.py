"""A learner's side of a round with encrypted changes. It keeps its change until all powers are known."""

from __future__ import annotations

import numpy as np
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox
from nacl.secret import SecretBox
from nacl.utils import random

from ..._weights import Vector
from ._ciphers import Cipher, new_key
from ._messages import DECRYPT, ENCRYPT, FIT, KEY, MAKE, POWER, PUBLIC_BYTES, SEALED_BYTES, power, to_integers


class EncryptingLearner:
    """What a learner does in one round."""

    def __init__(self) -> None:
        self._own = PrivateKey.generate()
        self._cipher: Cipher | None = None
        self._scaled: Vector = np.zeros(0)
        self._samples = 0

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """The answer to one message. Raises `ValueError` if the message is false or comes out of turn."""
        step, body = data[:1], data[1:]
        if step == KEY:
            return bytes(self._own.public_key)
        if step == MAKE:
            return _make(body)
        if step == FIT and change is not None:
            return self._fit(body, change, samples)
        if step == ENCRYPT and self._cipher and len(body) == POWER.size:
            return self._cipher.encrypt(to_integers(self._scaled, self._samples, *POWER.unpack(body)))
        if step == DECRYPT and self._cipher:
            return self._cipher.decrypt(body).astype("<i4", copy=False).tobytes()
        raise ValueError(f"a message of step {step!r} that is false or out of turn")

    def _fit(self, body: bytes, change: Vector, samples: int) -> bytes:
        try:
            key = SealedBox(self._own).decrypt(body[:SEALED_BYTES])
            self._cipher = Cipher(SecretBox(key).decrypt(body[SEALED_BYTES:]))
        except (CryptoError, TypeError) as error:
            raise ValueError(f"the round's key can't be opened: {error}") from None
        with np.errstate(over="ignore"):
            self._scaled, self._samples = np.multiply(change, samples, dtype=np.float64), samples
        if not np.isfinite(self._scaled).all():
            raise ValueError("a change that is not finite")
        return POWER.pack(power(self._scaled))


def _make(publics: bytes) -> bytes:
    """Makes the round's key, and seals it for each learner."""
    key = random(SecretBox.KEY_SIZE)
    each = (publics[at : at + PUBLIC_BYTES] for at in range(0, len(publics), PUBLIC_BYTES))
    try:
        sealed = [SealedBox(PublicKey(public)).encrypt(key) for public in each]
    except (CryptoError, TypeError) as error:
        raise ValueError(f"a false public key: {error}") from None
    return b"".join(sealed) + SecretBox(key).encrypt(new_key())
