"""The settings of aggregation, with their formulas and presets."""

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
    """The settings of an `Aggregator`. The presets `local`, `lan` and `wan` differ in the period.

    Attributes:
        mode: With ``"push-pull"``, two nodes average their values. With ``"push-sum"``, a node sends half of its value
            to another node.
        period_s: Seconds between two rounds of a node.
        precision: The relative difference between the nodes' estimates after `settle_rounds` rounds. From then on, the
            estimates of an epoch are used.
        epochs: The length of an epoch, in multiples of `settle_rounds`. A new epoch forgets old extrema and the effects
            of faulty nodes.
        spread_rounds: The maximum number of random extra rounds, so that few nodes start the next epoch at once.
        repeats: The number of unanswered pushes that are repeated per round.
        max_keys: The maximum number of values that a node may contribute. A series takes 3, and each bin takes 1.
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
            raise ConfigurationError(
                f"aggregation: mode={self.mode!r} is not supported. Write 'push-pull' or 'push-sum'"
            )
        if self.period_s <= 0.0 or not 0.0 < self.precision < 1.0 or self.epochs < 1.0:
            raise ConfigurationError("aggregation: period_s > 0, 0 < precision < 1 and epochs >= 1 must hold")
        if self.spread_rounds < 0 or self.repeats < 1 or self.max_keys < 4:
            raise ConfigurationError("aggregation: spread_rounds >= 0, repeats >= 1 and max_keys >= 4 must hold")

    def settle_rounds(self, members: int) -> int:
        """Return the number of rounds until the estimates of `members` nodes differ by at most `precision`.

        The deviation shrinks by a constant factor per round. For the count of nodes it starts at sqrt(n) times the
        mean, which gives ``ceil(log(precision / sqrt(n)) / log(sqrt(shrinks)))``.
        """
        shrinks = PUSH_PULL_SHRINKS if self.mode == "push-pull" else PUSH_SUM_SHRINKS
        return ceil(log(self.precision / sqrt(max(1, members))) / log(sqrt(shrinks)))

    def epoch_rounds(self, members: int) -> int:
        """Return the minimum number of rounds in an epoch."""
        return ceil(self.epochs * self.settle_rounds(members))


def local() -> AggregationConfig:
    """Return the settings for one machine. 128 nodes converge after 5 s."""
    return AggregationConfig(period_s=0.2)


def lan() -> AggregationConfig:
    """Return the settings for a data centre. 128 nodes converge after 12 s."""
    return AggregationConfig()


def wan() -> AggregationConfig:
    """Return the settings for links between continents. 128 nodes converge after 48 s."""
    return AggregationConfig(period_s=2.0)
