"""The privacy account of a training: every model that was released, with the noise that it had. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from ._epsilon import total_epsilon


class Release(NamedTuple):
    """Models that were released with the same noise.

    Attributes:
        sigma: the standard deviation of the noise, as a multiple of the most that one learner changes the sum.
        sample: the probability with which each learner was drawn.
        models: how many models were released.
    """

    sigma: float
    sample: float
    models: int = 1


UNKNOWN = Release(sigma=0.0, sample=1.0)
"""Stands for the rounds of a run that was saved without an account. It makes epsilon infinite."""


@dataclass(frozen=True, slots=True)
class Account:
    """The privacy that one training has spent.

    Attributes:
        training: the training that the account belongs to.
        learners: the number of learners in the fixed divisor; 0 before the first round.
        releases: the released models, grouped by their noise.
    """

    training: int = 0
    learners: int = 0
    releases: tuple[Release, ...] = ()

    @property
    def models(self) -> int:
        """How many models were released."""
        return sum(each.models for each in self.releases)

    def plus(self, release: Release) -> Account:
        """Return the account with further models."""
        counts = {(each.sigma, each.sample): each.models for each in self.releases}
        counts[release.sigma, release.sample] = counts.get((release.sigma, release.sample), 0) + release.models
        return replace(self, releases=tuple(Release(*noise, models) for noise, models in counts.items()))

    def epsilon(self, delta: float) -> float:
        """Return the epsilon of all released models together."""
        return total_epsilon(self.releases, delta)


def latest(training: int, copies: Iterable[Account | None]) -> Account:
    """Return the most complete copy of a training's account. An account only grows, so that is the longest copy."""
    own = [each for each in copies if each is not None and each.training == training]
    return max(own, key=lambda each: each.models, default=Account(training))
