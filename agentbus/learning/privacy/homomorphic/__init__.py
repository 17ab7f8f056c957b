"""Secure aggregation by homomorphic encryption: the coordinator adds encrypted changes that it cannot read.

The learners share a secret key. In each round one learner generates a new key and sends it to the others, encrypted for
each of them. One learner decrypts the sum, and another takes over if it drops out. A round therefore succeeds as long
as two learners are left.

The scheme protects against an honest but curious coordinator. That coordinator learns the sum, the sum of the samples,
and the power of two of each learner's samples * largest change. The scheme does not protect against:

* a learner that colludes with the coordinator, because every learner can decrypt all changes (`masks` resists this);
* a coordinator that breaks the protocol, by substituting its own keys or by having a single change decrypted;
* what the sum itself reveals, which needs differential privacy;
* learners that send false changes, or that break the protocol so that the round fails.

The cipher is BFV (Fan and Vercauteren 2012) from TenSEAL, with 128 bits of security. It adds integers exactly. CKKS,
which adds approximate numbers, would need twice the bytes, and its decrypted sums can reveal the key (Li and Micciancio
2021, "On the Security of Homomorphic Encryption on Approximate Numbers").

* **Size**: a float32 weight takes two words, and a float64 weight takes four (see `FixedPoint`). Each word takes 14
  bytes on the wire, and another 18 for the learner that decrypts. Words travel in blocks of 4096. Each learner receives
  42 KB of keys in a round.
* **Time**: encrypting a million words takes half a second of CPU time.

Needs the extras ``homomorphic`` and ``security``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

from ....errors import ConfigurationError

if TYPE_CHECKING:
    from ._aggregation_round import EncryptedRound, EncryptingLearner

MOST = 1000
"""The most ciphertexts that can be added. Each adds noise, and too much noise would corrupt the sum."""


@dataclass(frozen=True, slots=True)
class Homomorphic:
    """The scheme that `homomorphic` returns."""

    kind = "homomorphic"

    def server(self, names: Sequence[str], size: int, precision: int) -> EncryptedRound:
        """Create the coordinator's side of one round.

        Raises:
            ConfigurationError: there are more than 1000 learners.
            ValueError: there are fewer than two.
        """
        if len(names) > MOST:
            raise ConfigurationError(f"homomorphic() with {len(names)} learners: sample at most {MOST} for a round")
        from ._aggregation_round import EncryptedRound

        return EncryptedRound(names, size, precision)


def homomorphic() -> Homomorphic:
    """Encrypt the learners' changes homomorphically, so that the coordinator learns only their sum.

    A learner decrypts the sum, and every learner holds the secret key, so use `masks` if one might collude with the
    coordinator. The coordinator sees each update's order of magnitude, and a round has at most 1,000 learners. As with
    `masks`, the coordinator must follow the protocol, learners can cheat, and the sum can reveal data.

    An encrypted update is at least 7 times as large as the model, and one learner also downloads a sum of that size.

    Raises:
        ConfigurationError: the extra ``homomorphic`` or ``security`` is not installed.
    """
    _check_installed()
    return Homomorphic()


def client(_name: str) -> EncryptingLearner:
    """Create a learner's side of a new round. Raises `ConfigurationError` if an extra is not installed."""
    _check_installed()
    from ._aggregation_round import EncryptingLearner

    return EncryptingLearner()


def _check_installed() -> None:
    try:
        import_module("tenseal")
        import_module("nacl")
    except ImportError as error:
        raise ConfigurationError(
            f'homomorphic sums need {error.name}: pip install "agentbus-network[homomorphic,security]"'
        ) from None


__all__: list[str] = []
