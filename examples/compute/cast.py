"""The participants and the terms of the market."""

from __future__ import annotations

from dataclasses import dataclass

BUYERS = ("lab-1", "lab-2", "lab-3")
ARBITER, BANK, LEDGER = "arbiter", "bank", "ledger"

UNITS = 20
"""Blocks in one job."""
WORTH = 20
"""The value of a block to a buyer, in cents. This is the highest price that a buyer pays."""
FUNDS = 50_000
"""The money of a buyer at the start, in cents."""

HOUR_S = 3_600.0
"""A round is an hour of the market's time."""
OFFERS_S, WORK_S, SETTLE_S = 600.0, 1_800.0, 2_700.0
"""The deadlines for offers, work and settlement, counted from the start of a round."""


class Clock:
    """The market's time in seconds, which the program advances after each round.

    The ledger and the agreements use this clock, so a one-hour hold does not take an hour of real time.
    """

    def __init__(self) -> None:
        self.round = 0

    def __call__(self) -> float:
        """Return the current market time."""
        return self.round * HOUR_S


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    """The prices and faults of a provider.

    Attributes:
        name: the name of the agent and of its account.
        price: the minimum price of a block, in cents. Up to 2 cents are added at random.
        fakes: the share of answers that the provider invents.
        late: the round in which one of its offers arrives too late.
        dies: the provider crashes during its first job in or after this round.
        back: the number of rounds until the provider returns.
    """

    name: str
    price: int
    fakes: float = 0.0
    late: int | None = None
    dies: int | None = None
    back: int = 10

    @property
    def honest(self) -> bool:
        """Whether the provider never invents answers."""
        return self.fakes == 0.0


PROVIDERS = (
    Provider(name="ada", price=10),
    Provider(name="bob", price=11),
    Provider(name="cleo", price=11, dies=18),
    Provider(name="dan", price=12, late=5),
    Provider(name="eve", price=7, fakes=0.25),
    Provider(name="fritz", price=8, fakes=0.1),
)
