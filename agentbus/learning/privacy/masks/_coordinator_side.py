"""The coordinator's side of a round of secure aggregation by masks. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from hashlib import sha256
from secrets import token_bytes

import numpy as np
from cryptography.hazmat.primitives.ciphers import CipherContext

from ..._weight_serialization import Vector
from .._fixed_point import FORMAT, FixedPoint
from . import _messages as messages
from . import _secret_sharing as secret
from ._secret_sharing import SIZE


class MaskedRound:
    """Leads the learners through the steps of one round; see `SchemeServer`.

    Args:
        names: the learners.
        size: how many weights the model has.
        threshold: how many learners must answer each step.
        precision: as in `Scheme.server`.
        round_id: 15 bytes that are unique to this round.
    """

    def __init__(self, names: Sequence[str], size: int, threshold: int, precision: int, round_id: bytes = b"") -> None:
        self.counted: Sequence[str] = ()
        self.left_out: dict[str, str] = {}
        self._encoding = FixedPoint.of(precision, len(names))
        self._word_count = size * self._encoding.words + messages.LIMBS
        self._threshold = threshold
        self._round = round_id or token_bytes(messages.ROUND)
        self._step = 0
        self._total: tuple[Vector, int] | None = None
        self._roster: Sequence[str] = names
        self._keys: list[bytes] = []
        self._sharing: list[int] = []  # the roster positions of the learners that sent shares
        self._summed: list[int] = []  # the positions of those that also sent their sums
        self._length = messages.KEYS
        start = messages.START.pack(threshold, size, FORMAT.pack(*self._encoding))
        self._messages: dict[str, bytes] | None = self._to(names, start)

    @property
    def fits(self) -> bool:
        """Whether the learners must train in this step, which is true for the first step only."""
        return self._step == 0

    def ask(self) -> Mapping[str, bytes] | None:
        """Return the messages of the current step by learner, or None when the round is over."""
        return self._messages

    def total(self) -> tuple[Vector, int]:
        """Return the sum of samples * change, and the sum of the samples. Raises `ValueError` before the end."""
        if self._total is None:
            raise ValueError("there is no sum yet")
        return self._total

    def error(self) -> float:
        """Return the largest rounding error of the numbers in `total`."""
        return self._encoding.error(-self._power, len(self.counted))

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Process the answers of a step.

        Raises `ValueError`, and ends the round, if fewer than `threshold` are valid.
        """
        asked, self._messages = self._messages or {}, None
        good: dict[str, memoryview] = {}
        for name in asked:
            answer = answers.get(name)
            if answer is None:
                self._leave_out(name, "no answer")
            elif answer[: messages.HEAD] != self._head() or len(answer) != messages.HEAD + self._length:
                self._leave_out(name, "false answer")
            else:
                good[name] = memoryview(answer)[messages.HEAD :]
        self._check(good)
        step = (self._take_keys, self._take_shares, self._take_sums, self._take_secrets)[self._step]
        self._step += 1
        step(good)

    def _head(self) -> bytes:
        return bytes([self._step]) + self._round

    def _to(self, names: Sequence[str], body: bytes) -> dict[str, bytes]:
        return dict.fromkeys(names, self._head() + body)

    def _leave_out(self, name: str, why: str) -> None:
        if self._step < 3:  # After step 2, the learner's change is already in the sum.
            self.left_out[name] = why

    def _check(self, good: Mapping[str, memoryview]) -> None:
        if len(good) < self._threshold:
            raise ValueError(f"{len(good)} learners are left, and threshold={self._threshold}: nothing was revealed")

    def _take_keys(self, good: Mapping[str, memoryview]) -> None:
        self._roster, self._keys = list(good), [bytes(each) for each in good.values()]
        data = b"".join(self._keys)
        self._round_id = sha256(self._round + data).digest()
        self._length = len(good) * messages.SEALED
        self._messages = self._to(self._roster, data)

    def _take_shares(self, good: Mapping[str, memoryview]) -> None:
        self._sharing = [self._roster.index(name) for name in good]
        flags = messages.flags(self._sharing, len(self._roster))
        sealed = [messages.slices(each, messages.SEALED) for each in good.values()]
        self._length = messages.POWER.size + self._word_count * messages.WORD.itemsize
        self._messages = {
            self._roster[at]: self._head() + flags + b"".join(each[at] for each in sealed) for at in self._sharing
        }

    def _take_sums(self, good: dict[str, memoryview]) -> None:
        """Add the masked vectors of the learners that agree on the scale."""
        scales = {name: bytes(answer[: messages.POWER.size]) for name, answer in good.items()}
        common, _ = Counter(scales.values()).most_common(1)[0]
        for name in [name for name, each in scales.items() if each != common]:
            self.left_out[name] = "false answer"
            del good[name]
        self._check(good)
        (self._power,) = messages.POWER.unpack(common)
        self._words = np.zeros(self._word_count, messages.WORD)
        for answer in good.values():
            self._words += np.frombuffer(answer, messages.WORD, offset=messages.POWER.size)
        self._summed = [self._roster.index(name) for name in good]
        self._length = len(self._sharing) * SIZE
        self._messages = self._to(list(good), messages.flags(self._summed, len(self._roster)))

    def _take_secrets(self, good: Mapping[str, memoryview]) -> None:
        """Recover the secrets of the masks that remain in the sum, and remove those masks."""
        holders = list(good)[: self._threshold]
        by = secret.weights([self._roster.index(name) for name in holders])
        shares = zip(*(messages.slices(good[name], SIZE) for name in holders), strict=True)
        plus: list[CipherContext] = []
        minus: list[CipherContext] = []
        for at, some in zip(self._sharing, shares, strict=True):
            found = secret.recovered(some, by)
            _, pairwise, own = messages.slices(self._keys[at], SIZE)
            dropped = at not in self._summed
            if secret.public(found) != (pairwise if dropped else own):
                raise ValueError(f"the shares of {self._roster[at]}'s secret are invalid")
            if not dropped:
                minus.append(secret.stream(secret.as_bytes(found), self._round_id))
                continue
            for other in self._summed:
                mask = secret.stream(secret.agreed(found, self._keys[other][SIZE : 2 * SIZE]), self._round_id)
                (minus if at > other else plus).append(mask)
        messages.mask(self._words, plus, minus)
        self._total = messages.numbers(self._words, self._power, self._encoding)
        self.counted = [self._roster[at] for at in self._summed]
