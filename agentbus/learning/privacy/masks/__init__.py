"""Secure aggregation by masks: each learner hides its change under random masks that cancel out in the sum.

The protocol is from Bonawitz et al. 2017, "Practical secure aggregation for privacy-preserving machine learning". Each
pair of learners shares a mask that one adds and the other subtracts, and each learner also adds a mask of its own. The
secrets behind the masks are distributed to all learners as Shamir shares. At the end, the learners reveal the own masks
of the learners that sent their sums, and the pairwise masks of the learners that dropped out.

The protocol protects against an honest but curious coordinator, even if that coordinator colludes with fewer than
`threshold` learners. It learns the sum over the other learners, the sum of their samples, and a common power of two as
the scale. Only the learners, not the coordinator, see the power of two of each learner's samples * largest change. The
protocol does not protect against:

* a coordinator that breaks the protocol, for example by substituting its own keys for the learners' keys;
* what the sum itself, or the difference between the sums of two rounds, reveals, which needs differential privacy;
* learners that send false changes, or that break the protocol so that the round fails.

Needs the extra ``security``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

from ...._support._validation import count
from ....errors import ConfigurationError

if TYPE_CHECKING:
    from ._coordinator_side import MaskedRound
    from ._learner_side import MaskedLearner


@dataclass(frozen=True, slots=True)
class Masks:
    """The scheme that `masks` returns."""

    threshold: int
    kind = "masks"

    def for_learners(self, learners: int) -> Masks:
        """Return the scheme for a round with this many learners. The protocol needs a threshold above half of them."""
        return Masks(max(self.threshold, learners // 2 + 1))

    def server(self, names: Sequence[str], size: int, precision: int) -> MaskedRound:
        """Create the coordinator's side of one round.

        Raises:
            ConfigurationError: `threshold` is not more than half of the learners.
            ValueError: there are fewer learners than `threshold`.
        """
        if 2 * self.threshold <= len(names):
            raise ConfigurationError(
                f"masks(threshold={self.threshold}) with {len(names)} learners: use more than half of them"
            )
        if len(names) < self.threshold:
            raise ValueError(f"{len(names)} learners are available, but threshold={self.threshold}")
        from ._coordinator_side import MaskedRound

        return MaskedRound(names, size, self.threshold, precision)


def masks(threshold: int) -> Masks:
    """Use secure aggregation with masks, so that the coordinator learns only the sum of the learners' changes.

    A coordinator that replaces keys, adds fake learners or colludes with `threshold` learners can read individual
    updates. Learners see the order of magnitude of each other's updates. A learner can send a false update, skip its
    clipping or make a round fail. A sum, or the difference between two sums, can still reveal data, which `noise`
    limits.

    Args:
        threshold: the minimum number of learners in a sum. A round draws at least that many learners, regardless of
            `sample`, and raises the threshold to more than half of its learners. If fewer remain, the round is
            repeated, and then needs only the threshold that you set.

    Raises:
        ConfigurationError: `threshold` is below 2, or the extra ``security`` is not installed.
    """
    # Unless a round's threshold is above half of its learners, the coordinator could split the learners into two
    # groups, ask each group for different secrets, and combine those secrets to remove a learner's masks.
    if count("threshold", threshold) < 2:
        raise ConfigurationError(
            f"threshold={threshold} is too small. Use 2 or more, because a sum of one update reveals that update."
        )
    _check_installed()
    return Masks(count("threshold", threshold))


def client(_name: str) -> MaskedLearner:
    """Create a learner's side of a new round. Raises `ConfigurationError` without the extra ``security``."""
    _check_installed()
    from ._learner_side import MaskedLearner

    return MaskedLearner()


def threshold_of(step: bytes) -> int:
    """Return the threshold that the first message of a round sets, or 0 for any other message."""
    from ._messages import HEAD, START

    return START.unpack(step[HEAD:])[0] if len(step) == HEAD + START.size and step[0] == 0 else 0


def _check_installed() -> None:
    try:
        import_module("cryptography")
    except ImportError:
        raise ConfigurationError('masks need cryptography: pip install "agentbus-network[learning,security]"') from None


__all__: list[str] = []
