"""The coordinator's side of a round with encrypted changes: it passes keys on that it can't open, and adds."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

import numpy as np

from ..._weights import Vector
from ._ciphers import SLOTS, Sum
from ._messages import (
    COUNTERS,
    DECRYPT,
    ENCRYPT,
    FIT,
    HIGHEST,
    KEY,
    LOWEST,
    MAKE,
    POWER,
    PUBLIC_BYTES,
    SEALED_BYTES,
    from_integers,
    unit,
)

LEAST = 2
"""Learners in a sum: that of one would be its change."""


class EncryptedRound:
    """What the coordinator does in one round.

    Args:
        names: the learners.
        size: how many weights the model has.

    Raises:
        ValueError: there are fewer than two learners.
    """

    def __init__(self, names: Sequence[str], size: int) -> None:
        self.counted: Sequence[str] = ()
        self.left_out: dict[str, str] = {}
        self._there = list(names)
        self._size = size + COUNTERS
        self._publics: dict[str, bytes] = {}
        self._unit = 0
        self._total: tuple[Vector, int] | None = None
        self._keep(names, "")
        self._messages: dict[str, bytes] | None = dict.fromkeys(names, KEY)
        self._next: Callable[[Mapping[str, bytes]], None] = self._take_publics

    @property
    def fits(self) -> bool:
        """Whether the learners train before they answer the messages that `ask` gave last."""
        return self._next == self._take_powers

    def ask(self) -> Mapping[str, bytes] | None:
        """The next step's messages, by learner. None: the sum is there."""
        return self._messages

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Takes the step's answers, by learner. Raises `ValueError` if fewer than two learners are left."""
        self._next({name: answers[name] for name in self._messages or () if name in answers})

    def total(self) -> tuple[Vector, int]:
        """The sum of samples * change over the learners that count, and the sum of their samples."""
        if self._total is None:
            raise ValueError("the round is not over")
        return self._total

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
        self._messages, self._next = dict.fromkeys(self._there, ENCRYPT + POWER.pack(self._unit)), self._take_changes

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
        """Any learner that is still there will do; all changes that were added count, whoever drops out now."""
        ((name, message),) = (self._messages or {}).items()
        answer = answers.get(name, b"")
        if len(answer) == -(-self._size // SLOTS) * SLOTS * 4:
            self._total = from_integers(np.frombuffer(answer, "<i4")[: self._size], self._unit)
            self._messages = None
            return
        self._there.remove(name)
        if not self._there:
            raise ValueError("no learner is left that could decrypt the sum")
        self._messages = {self._there[0]: message}

    def _keep(self, names: Collection[str], why: str | Mapping[str, str]) -> None:
        """Goes on with these learners. Raises `ValueError` if they are too few.

        Args:
            why: the others are left out: for all of them, or by name.
        """
        gone = [name for name in self._there if name not in names]
        self.left_out |= {name: why if isinstance(why, str) else why[name] for name in gone}
        self._there = [name for name in self._there if name in names]
        if len(self._there) < LEAST:
            raise ValueError(f"{len(self._there)} learners are left, and a sum hides nothing with fewer than {LEAST}")
