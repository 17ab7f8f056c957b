"""Proofs with which a payer confirms the running total of a bill, without a transaction and without a signature.

The payer hashes a random seed again and again, and stores the last hash, the *anchor*, in the hold. Each hash before
the anchor stands for one *step* of the bill. To confirm a step, the payer reveals its hash. Anybody can check that it
leads to the anchor, but nobody can compute the hash of a higher step.

The steps grow by 1/128 each. The chain is therefore short, and a bill is always confirmed to more than 99 %.

Source: R. Rivest, A. Shamir, "PayWord and MicroMint: two simple micropayment schemes", 1996.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from functools import cache
from hashlib import blake2b

from .._model import MAX_AMOUNT

HASH_BYTES = 16


@cache
def _steps() -> list[int]:
    """Return the total of each step. Stored transactions are audited with these values, so they must never change."""
    totals = [0]
    while totals[-1] < MAX_AMOUNT:
        totals.append(min(MAX_AMOUNT, totals[-1] + max(1, totals[-1] // 128)))
    return totals


def _hash(value: bytes) -> bytes:
    return blake2b(value, digest_size=HASH_BYTES).digest()


class HashChain:
    """The payer's secret proofs for all totals up to `limit`."""

    def __init__(self, seed: bytes, limit: int) -> None:
        hashes = [_hash(seed)]
        while _steps()[len(hashes) - 1] < limit:
            hashes.append(_hash(hashes[-1]))
        self.anchor = hashes[-1]
        self._proofs = b"".join(reversed(hashes))

    def confirm(self, total: int) -> tuple[int, bytes]:
        """Return the highest step that does not exceed `total`, and its proof."""
        step = bisect_right(_steps(), total) - 1
        return _steps()[step], self._proofs[step * HASH_BYTES : (step + 1) * HASH_BYTES]


def next_step(total: int) -> int:
    """Return the lowest step above `total`, or the highest step."""
    return _steps()[min(bisect_right(_steps(), total), len(_steps()) - 1)]


def is_confirmed(anchor: bytes, total: int, proof: bytes) -> bool:
    """Return whether the proof shows that the payer has confirmed `total`."""
    for _ in range(bisect_left(_steps(), total)):
        proof = _hash(proof)
    return proof == anchor
