"""The terms of a job and the keys of its bidders. Every node needs them, but few need `_contract_net`."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from math import inf
from typing import NamedTuple, SupportsFloat

from ..errors import InvalidBid
from ..peers import PeerId

LONGEST = 80
"""The maximum number of characters of an invalid number that an error shows."""


class Terms(NamedTuple):
    """The terms on which a buyer offers a job to the bidders.

    Attributes:
        value: The maximum that the buyer pays, or None for no limit.
        team: The team that the job is for. It may be empty.
        second_price: Whether the job is awarded in a second-price auction, where the other bids set the price.
        again: Always False, because only a job's buyer offers the job.
    """

    value: float | None = None
    team: str = ""
    second_price: bool = False
    again: bool = False


def invalid(what: str, number: object, most: float | None = None, whose: str = "") -> InvalidBid | None:
    """Return an error unless the number is finite, at least 0 and at most `most`."""
    if isinstance(number, float):  # the common case; the protocol check is twenty times slower
        if 0.0 <= number < inf and (most is None or number <= most):
            return None
    elif isinstance(number, SupportsFloat):
        # The value may be an int that is too large for a float, or a type that only looks like a number.
        with suppress(ArithmeticError, ValueError, TypeError):
            if 0.0 <= float(number) < inf and (most is None or float(number) <= most):
                return None
    limit = "" if most is None else f" to {most:g}"
    if whose:
        what = f"{what} {whose!r}"
    try:
        number_text = repr(number)[:LONGEST]
    except Exception:  # for example, Python refuses to format an int of more than 4,300 digits
        number_text = f"an {type(number).__name__} that cannot be printed"
    return InvalidBid(f"{what} is {number_text}: it has to be a number from 0{limit}")


@lru_cache(maxsize=4096)
def key_of(name: str, epoch: int) -> str:
    """Return the key of one copy of a bidder."""
    return f"{name}@{epoch}"


@lru_cache(maxsize=4096)
def name_of(key: str) -> str:
    """Return the agent's name in a key."""
    return key.partition("@")[0]


@lru_cache(maxsize=4096)
def peer_of(key: str) -> PeerId:
    """The inverse of `key_of`."""
    name, _, epoch = key.partition("@")
    return PeerId(name, int(epoch))
