"""The settings, and the formula beside each."""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, exp, log, sqrt
from typing import Literal

from .._validation import settle_numbers
from ..errors import ConfigurationError

PUSH_PULL_SHRINKS = 1.0 / (2.0 * sqrt(exp(1.0)))
"""The share of the variance that remains after a round of push-pull: 0.3033 (Jelasity et al., TOCS 2005, section
3.2)."""
PUSH_SUM_SHRINKS = 0.5
"""The share of the potential that remains after a round of push-sum (Kempe et al., FOCS 2003, lemma 2.3)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregationConfig:
    """All settings. `local`, `lan` and `wan` differ in the period.

    Attributes:
        mode: ``"push-pull"``: two nodes take the mean of what they hold; ``"push-sum"``: a node gives half away.
        period_s: seconds between two rounds of a node.
        precision: the relative difference between the nodes' estimates after `settle_rounds`, from which on an epoch
            counts.
        epochs: an epoch ends after so many times `settle_rounds`. Then old extrema, and the effects of a broken node,
            are forgotten.
        spread_rounds: up to so many more rounds, at random, so that few nodes begin the next epoch at once.
        repeats: how many pushes without a reply are repeated in a round.
        max_keys: numbers that a node may contribute in all: 3 a series and one a bin.
    """

    mode: Literal["push-pull", "push-sum"] = "push-pull"
    period_s: float = 0.5
    precision: float = 1e-5
    epochs: float = 2.0
    spread_rounds: int = 8
    repeats: int = 4
    max_keys: int = 8_192

    def __post_init__(self) -> None:
        settle_numbers(self)
        if self.mode not in ("push-pull", "push-sum"):
            raise ConfigurationError(f"aggregation: mode={self.mode!r}: write 'push-pull' or 'push-sum'")
        if self.period_s <= 0.0 or not 0.0 < self.precision < 1.0 or self.epochs < 1.0:
            raise ConfigurationError("aggregation: period_s > 0, 0 < precision < 1 and epochs >= 1 must hold")
        if self.spread_rounds < 0 or self.repeats < 1 or self.max_keys < 4:
            raise ConfigurationError("aggregation: spread_rounds >= 0, repeats >= 1 and max_keys >= 4 must hold")

    def settle_rounds(self, members: int) -> int:
        """Rounds until the estimates among so many nodes differ by `precision`.

        The deviation shrinks by a constant factor a round; it begins, for the number of nodes, at sqrt(n) times the
        mean: ``ceil(log(precision / sqrt(n)) / log(sqrt(shrinks)))``.
        """
        shrinks = PUSH_PULL_SHRINKS if self.mode == "push-pull" else PUSH_SUM_SHRINKS
        return ceil(log(self.precision / sqrt(max(1, members))) / log(sqrt(shrinks)))

    def epoch_rounds(self, members: int) -> int:
        """Rounds until an epoch ends, at the least."""
        return ceil(self.epochs * self.settle_rounds(members))


def local() -> AggregationConfig:
    """One machine: 128 nodes agree after 5 s."""
    return AggregationConfig(period_s=0.2)


def lan() -> AggregationConfig:
    """A data centre: 128 nodes agree after 12 s."""
    return AggregationConfig()


def wan() -> AggregationConfig:
    """Between continents: 128 nodes agree after 48 s."""
    return AggregationConfig(period_s=2.0)
