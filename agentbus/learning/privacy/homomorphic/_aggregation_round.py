"""Both sides of a round of homomorphic aggregation, and the encoding of changes as integers. No I/O.

A message starts with one byte that names the step. The rest is:

| step | the coordinator sends | the learner answers |
|---|---|---|
| KEY | nothing | its public key |
| MAKE | all public keys, to one learner | the round's key encrypted for each learner, then the encrypted cipher key |
| FIT | the learner's copy of both keys | `POWER`, such that samples * largest change is below 2^power |
| ENCRYPT | `POWER` for the first word's unit, and `FORMAT` | the ciphertext of samples * change and of the samples |
| DECRYPT | the ciphertext of the sum, to one learner | the sum as int32 |
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from struct import Struct

import numpy as np
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox
from nacl.secret import SecretBox
from nacl.utils import random
from numpy.typing import NDArray

from ..._weight_serialization import Vector
from .._fixed_point import FIRST_BITS, FORMAT, FixedPoint
from ._tenseal_encryption import SLOTS, Cipher, Sum, new_key

KEY, MAKE, FIT, ENCRYPT, DECRYPT = b"k", b"m", b"f", b"e", b"d"
POWER = Struct("<h")
LOWEST, HIGHEST = -1074, 1024
"""The range of exponents of a float. A change of only zeros has the lowest exponent."""

PUBLIC_BYTES = 32
SEALED_BYTES = 80
"""The size of a 32-byte key after it is encrypted for one learner."""
COUNTERS = 2
"""Two integers follow the weights: the lower 20 bits of the samples, and the remaining bits."""


def power(scaled: Vector) -> int:
    """Return the exponent of the smallest power of two that exceeds all the numbers."""
    largest = float(np.abs(scaled).max(initial=0.0))
    return int(np.frexp(largest)[1]) if largest else LOWEST


def unit(powers: list[int]) -> int:
    """Return the exponent of the integers' unit, chosen so that the sum over all learners fits."""
    return max(powers) - FIRST_BITS + (len(powers) - 1).bit_length()


def to_integers(scaled: Vector, samples: int, counted: int, encoding: FixedPoint) -> NDArray[np.int64]:
    """Encode samples * change in units of 2^counted, and the samples. Raises `ValueError` if they do not fit."""
    if power(scaled) - counted > FIRST_BITS or not 0 < samples < 1 << 40:
        raise ValueError(f"a change of {samples} samples does not fit in units of 2^{counted}")
    words = encoding.split(np.ldexp(scaled, -counted))
    return np.concatenate([*words, (samples & 0xFFFFF, samples >> 20)]).astype(np.int64)


def from_integers(total: NDArray[np.int32], counted: int, encoding: FixedPoint) -> tuple[Vector, int]:
    """Decode the sum of samples * change, and the sum of the samples."""
    low, high = (int(each) for each in total[-COUNTERS:])
    return encoding.join(total[:-COUNTERS], counted), low + (high << 20)


class EncryptingLearner:
    """A learner's side of one round. It holds back its change until the common scale is known."""

    def __init__(self) -> None:
        self._own = PrivateKey.generate()
        self._cipher: Cipher | None = None
        self._scaled: Vector = np.zeros(0)
        self._samples = 0

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """Return the answer to one message. Raises `ValueError` if the message is invalid or out of order."""
        step, body = data[:1], data[1:]
        if step == KEY:
            return bytes(self._own.public_key)
        if step == MAKE:
            return _make(body)
        if step == FIT and change is not None:
            return self._fit(body, change, samples)
        if step == ENCRYPT and self._cipher and len(body) == POWER.size + FORMAT.size:
            (counted,) = POWER.unpack_from(body)
            encoding = FixedPoint.read(body[POWER.size :])
            return self._cipher.encrypt(to_integers(self._scaled, self._samples, counted, encoding))
        if step == DECRYPT and self._cipher:
            return self._cipher.decrypt(body).astype("<i4", copy=False).tobytes()
        raise ValueError(f"a message of step {step!r} is invalid or out of order")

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
    """Generate the round's key, and encrypt it for each learner."""
    key = random(SecretBox.KEY_SIZE)
    each = (publics[at : at + PUBLIC_BYTES] for at in range(0, len(publics), PUBLIC_BYTES))
    try:
        sealed = [SealedBox(PublicKey(public)).encrypt(key) for public in each]
    except (CryptoError, TypeError) as error:
        raise ValueError(f"an invalid public key: {error}") from None
    return b"".join(sealed) + SecretBox(key).encrypt(new_key())


LEAST = 2
"""The fewest learners in a sum. The sum of one learner would reveal its change."""


class EncryptedRound:
    """The coordinator's side of one round. It forwards keys that it cannot open, and adds the ciphertexts.

    Args:
        names: the learners.
        size: how many weights the model has.
        precision: as in `Scheme.server`.

    Raises:
        ValueError: there are fewer than two learners.
    """

    def __init__(self, names: Sequence[str], size: int, precision: int) -> None:
        self.counted: Sequence[str] = ()
        self.left_out: dict[str, str] = {}
        self._there = list(names)
        self._encoding = FixedPoint.of(precision, len(names))
        self._size = size * self._encoding.words + COUNTERS
        self._publics: dict[str, bytes] = {}
        self._unit = 0
        self._total: tuple[Vector, int] | None = None
        self._keep(names, "")
        self._messages: dict[str, bytes] | None = dict.fromkeys(names, KEY)
        self._next: Callable[[Mapping[str, bytes]], None] = self._take_publics

    @property
    def fits(self) -> bool:
        """Whether the learners must train before they can answer the current messages."""
        return self._next == self._take_powers

    def ask(self) -> Mapping[str, bytes] | None:
        """Return the messages of the next step by learner, or None when the sum is complete."""
        return self._messages

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Process the answers of a step, by learner. Raises `ValueError` if fewer than two learners are left."""
        self._next({name: answers[name] for name in self._messages or () if name in answers})

    def total(self) -> tuple[Vector, int]:
        """Return the sum of samples * change over the counted learners, and the sum of their samples."""
        if self._total is None:
            raise ValueError("the round is not over")
        return self._total

    def error(self) -> float:
        """Return the largest rounding error of the numbers in `total`."""
        return self._encoding.error(self._unit, len(self.counted))

    def _take_publics(self, answers: Mapping[str, bytes]) -> None:
        self._publics = {name: answer for name, answer in answers.items() if len(answer) == PUBLIC_BYTES}
        self._keep(self._publics, "sent no public key")
        self._ask_maker()

    def _ask_maker(self) -> None:
        publics = b"".join(self._publics[name] for name in self._there)
        self._messages, self._next = {self._there[0]: MAKE + publics}, self._take_key

    def _take_key(self, answers: Mapping[str, bytes]) -> None:
        maker, end = self._there[0], SEALED_BYTES * len(self._there)
        made = answers.get(maker, b"")
        if len(made) <= end:
            self._keep(self._there[1:], "made no key")
            self._ask_maker()
            return
        starts = zip(self._there, range(0, end, SEALED_BYTES), strict=True)
        self._messages = {name: FIT + made[at : at + SEALED_BYTES] + made[end:] for name, at in starts}
        self._next = self._take_powers

    def _take_powers(self, answers: Mapping[str, bytes]) -> None:
        stated = {name: POWER.unpack(answer)[0] for name, answer in answers.items() if len(answer) == POWER.size}
        powers = {name: power for name, power in stated.items() if LOWEST <= power <= HIGHEST}
        self._keep(powers, "sent no change")
        self._unit = unit(list(powers.values()))
        message = ENCRYPT + POWER.pack(self._unit) + FORMAT.pack(*self._encoding)
        self._messages = dict.fromkeys(self._there, message)
        self._next = self._take_changes

    def _take_changes(self, answers: Mapping[str, bytes]) -> None:
        total, wrong = Sum(self._size), dict[str, str]()
        for name in self._there:
            try:
                total.add(answers.get(name, b""))
            except ValueError as error:
                wrong[name] = f"sent no encrypted change: {error}"
        self._keep([name for name in self._there if name not in wrong], wrong)
        self.counted = tuple(self._there)
        self._messages, self._next = {self._there[0]: DECRYPT + total.ciphertext()}, self._take_sum

    def _take_sum(self, answers: Mapping[str, bytes]) -> None:
        """Read the decrypted sum, or ask the next learner. All added changes count, even if their learner drops out."""
        ((name, message),) = (self._messages or {}).items()
        answer = answers.get(name, b"")
        if len(answer) == -(-self._size // SLOTS) * SLOTS * 4:
            self._total = from_integers(np.frombuffer(answer, "<i4")[: self._size], self._unit, self._encoding)
            self._messages = None
            return
        self._there.remove(name)
        if not self._there:
            raise ValueError("no learner is left that could decrypt the sum")
        self._messages = {self._there[0]: message}

    def _keep(self, names: Collection[str], why: str | Mapping[str, str]) -> None:
        """Continue with only these learners. Raises `ValueError` if they are too few.

        Args:
            why: the reason for leaving the others out: one string for all, or a string by name.
        """
        gone = [name for name in self._there if name not in names]
        self.left_out |= {name: why if isinstance(why, str) else why[name] for name in gone}
        self._there = [name for name in self._there if name in names]
        if len(self._there) < LEAST:
            raise ValueError(f"{len(self._there)} learners are left, and a sum hides nothing with fewer than {LEAST}")
