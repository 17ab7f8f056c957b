"""A learner's side of a round of secure aggregation by masks. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from secrets import randbelow

import numpy as np
from cryptography.hazmat.primitives.ciphers import CipherContext

from ..._weight_serialization import Vector
from .._fixed_point import FixedPoint
from . import _messages as messages
from . import _secret_sharing as secret
from ._secret_sharing import PRIME, SIZE


class MaskedLearner:
    """Answers each step of one round only once, so that it never reveals both secrets of another learner.

    Args:
        draw: returns a random integer from 0 to below its argument.
    """

    def __init__(self, draw: Callable[[int], int] = randbelow) -> None:
        self._draw = draw
        self._step = 0
        self._round = b""
        self._threshold = self._me = 0
        self._change: Vector = np.empty(0)
        self._samples = 0
        self._sealing, self._pairwise, self._own = (draw(PRIME) for _ in range(3))
        self._keys: list[bytes] = []
        self._shares: dict[int, bytes] = {}

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """Return the answer to one message; see `SchemeClient.answer`. The first step needs `change`."""
        head, body = data[: messages.HEAD], data[messages.HEAD :]
        if len(head) < messages.HEAD or head[0] != self._step or (self._step and head[1:] != self._round):
            raise ValueError("a message of another step or round")
        self._step += 1  # This comes first, because a step that was refused must not be answered later.
        if head[0] == 0:
            self._round = head[1:]
            return head + b"".join(self._begin(body, change, samples))
        return b"".join([head, *(self._share, self._sum, self._reveal)[head[0] - 1](body)])

    def _begin(self, data: bytes, change: Vector | None, samples: int) -> list[bytes]:
        if len(data) != messages.START.size:
            raise ValueError(f"a start of {len(data)} bytes")
        self._threshold, size, encoding = messages.START.unpack(data)
        self._encoding = FixedPoint.read(encoding)
        if change is None or change.size != size:
            raise ValueError("wrong shape")
        self._change, self._samples = change, samples
        self._exponent = messages.exponent(change, samples)
        return self._publics()

    def _publics(self) -> list[bytes]:
        return [secret.public(each) for each in (self._sealing, self._pairwise, self._own)]

    def _share(self, data: bytes) -> list[bytes]:
        """Split the secrets of both masks into shares, and encrypt each share for its holder."""
        self._keys = messages.slices(data, messages.KEYS)
        among = len(self._keys)
        if not 2 <= self._threshold <= among < 2 * self._threshold or len(set(self._keys)) < among:
            raise ValueError(f"{among} learners, and threshold={self._threshold}")
        self._me = self._keys.index(b"".join(self._publics()))
        self._round_id = sha256(self._round + data).digest()
        shares = [secret.share(each, self._threshold, among, self._draw) for each in (self._own, self._pairwise)]
        power = messages.POWER.pack(self._exponent)
        return [
            secret.seal(self._sealed_with(at), self._round_id, self._me, own + pairwise + power)
            for at, (own, pairwise) in enumerate(zip(*shares, strict=True))
        ]

    def _sealed_with(self, other: int) -> bytes:
        return secret.agreed(self._sealing, self._keys[other][:SIZE])

    def _sum(self, data: bytes) -> list[bytes | memoryview]:
        """Hide the change under this learner's own mask and its pairwise masks with the remaining learners."""
        among = len(self._keys)
        left = messages.left(data[:among], self._threshold, range(among))
        sealed = messages.slices(data[among:], messages.SEALED)
        if self._me not in left or len(sealed) != len(left):
            raise ValueError("shares of other learners")
        for at, each in zip(left, sealed, strict=True):
            self._shares[at] = secret.unseal(self._sealed_with(at), self._round_id, at, each)
        power = messages.scale([messages.POWER.unpack(each[2 * SIZE :])[0] for each in self._shares.values()])
        total = messages.words(self._change, self._samples, power, self._encoding)
        own = secret.stream(secret.as_bytes(self._own), self._round_id)
        later = [self._mask_with(at) for at in left if at > self._me]
        messages.mask(total, [own, *later], [self._mask_with(at) for at in left if at < self._me])
        return [messages.POWER.pack(power), total.data]

    def _mask_with(self, other: int) -> CipherContext:
        return secret.stream(secret.agreed(self._pairwise, self._keys[other][SIZE : 2 * SIZE]), self._round_id)

    def _reveal(self, data: bytes) -> list[bytes]:
        """Reveal the shares of each remaining learner's own mask, and of each dropped learner's pairwise masks."""
        if len(data) != len(self._keys):
            raise ValueError(f"{len(data)} learners")
        left = messages.left(data, self._threshold, self._shares)
        return [each[:SIZE] if at in left else each[SIZE : 2 * SIZE] for at, each in self._shares.items()]
