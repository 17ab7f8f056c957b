"""Counts primes in blocks, and invents plausible counts for the cheats."""

from __future__ import annotations

from functools import cache
from math import comb, isqrt, log
from random import Random

from google.protobuf import json_format
from google.protobuf.message import DecodeError

from .v1.compute_pb2 import Counts, Work

BLOCK = 10_000
"""Numbers in a block."""
NONE = bytes(BLOCK // 2)


@cache
def small(limit: int) -> tuple[int, ...]:
    """Return the primes up to a limit."""
    sieve = bytearray([1]) * (limit + 1)
    for number in range(2, isqrt(limit) + 1):
        if sieve[number]:
            sieve[number * number :: number] = bytes(len(range(number * number, limit + 1, number)))
    return tuple(number for number in range(2, limit + 1) if sieve[number])


def count(block: int) -> int:
    """Count the primes in a block with a segmented sieve of Eratosthenes over the odd numbers."""
    first, end = block * BLOCK, (block + 1) * BLOCK
    odd = bytearray(b"\1") * (BLOCK // 2)  # index i stands for first + 2 * i + 1
    for prime in small(1 << isqrt(end).bit_length())[1:]:
        if (square := prime * prime) >= end:
            break
        start = (square - first) // 2 if square >= first else -(first + 1) * ((prime + 1) // 2) % prime
        odd[start::prime] = NONE[start::prime]
    return odd.count(1)  # in block 0, counting 1 makes up for omitting 2


def made_up(block: int, rng: Random) -> int:
    """Guess a plausible count from the prime number theorem, with a random deviation."""
    return max(0, round(BLOCK / log((block + 0.5) * BLOCK) + rng.gauss(0.0, 15.0)))


def described(blocks: list[int]) -> str:
    """Encode a demand's `work` as readable JSON."""
    return json_format.MessageToJson(Work(block=BLOCK, numbers=blocks), indent=None)


def asked(work: str) -> list[int]:
    """Decode the blocks of a demand. Raise `ValueError` if the input is invalid."""
    try:
        found = json_format.Parse(work, Work())
    except json_format.ParseError as error:
        raise ValueError(f"the work description is invalid: {error}") from None
    if found.block != BLOCK or not found.numbers:
        raise ValueError(
            f"the work needs at least one block of {BLOCK} numbers, "
            f"but has {len(found.numbers)} blocks of {found.block} numbers"
        )
    return list(found.numbers)


def evidence(counts: list[int]) -> bytes:
    """Encode answers as the evidence of a `Usage` message."""
    return Counts(counts=counts).SerializeToString()


def answers(found: bytes) -> list[int]:
    """Decode the answers in a `Usage` message. Unreadable evidence contains no answers."""
    try:
        return list(Counts.FromString(found).counts)
    except DecodeError:
        return []


def chance(wrong: int, units: int, sample: int) -> float:
    """Return the probability that a sample with replacement finds a wrong answer, ``1 - (1 - q)^s``."""
    return 1.0 - (1.0 - wrong / units) ** sample


def exact_chance(wrong: int, units: int, sample: int) -> float:
    """Return the slightly higher probability for a sample without replacement, which is how buyers sample."""
    return 1.0 - comb(units - wrong, sample) / comb(units, sample)
