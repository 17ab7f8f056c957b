"""Homomorphic sums: learners encrypt their changes, and the coordinator adds them up without being able to read them.

The learners share a secret key, which one of them makes anew in each round and sends to the others, sealed for each.
One of them decrypts the sum; if it drops out, another one does. So a round succeeds while two learners are left.

It protects against a coordinator that keeps to the protocol but is curious: it learns the sum, the sum of the samples,
and in which power of two each learner's samples * largest change lies.

It does not protect against:

* a learner that colludes with the coordinator: each of them can decrypt all changes. `masks` withstand that;
* a coordinator that breaks the protocol: that puts its own keys in the place of the learners', or has a single change
  decrypted instead of the sum;
* what the sum itself tells: that takes differential privacy;
* learners that send false changes, or break the protocol so that the round fails.

The scheme is BFV (Fan and Vercauteren 2012) in TenSEAL, at 128 bits of security. It adds integers exactly. CKKS, which
adds approximate numbers, would need twice the bytes, and its decrypted sums can reveal the key (Li and Micciancio 2021,
"On the Security of Homomorphic Encryption on Approximate Numbers").

* **Precision**: the mean change of ten learners is within 1e-8 of the largest change, so better than float32 has it.
* **Size**: each weight takes 14 bytes on the wire, and another 18 for the one learner that decrypts. They travel in
  blocks of 4096 weights. Each learner gets 42 KB of keys in a round.
* **Time**: a million weights take a learner half a second of a core to encrypt.

Needs the extras ``homomorphic`` and ``security``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

from ....errors import ConfigurationError

if TYPE_CHECKING:
    from ._protocol import EncryptedRound, EncryptingLearner

MOST = 1000
"""Learners whose ciphertexts can be added: each brings noise, and too much of it would spoil the sum."""


@dataclass(frozen=True, slots=True)
class Homomorphic:
    """The scheme that `homomorphic` returns."""

    kind = "homomorphic"

    def server(self, names: Sequence[str], size: int) -> EncryptedRound:
        """The coordinator's side of one round.

        Raises:
            ConfigurationError: there are more than 1000 learners.
            ValueError: there are fewer than two.
        """
        if len(names) > MOST:
            raise ConfigurationError(f"homomorphic() with {len(names)} learners: sample at most {MOST} for a round")
        from ._protocol import EncryptedRound

        return EncryptedRound(names, size)


def homomorphic() -> Homomorphic:
    """Has the learners encrypt their changes, so that the coordinator learns their sum alone.

    Raises:
        ConfigurationError: the extra ``homomorphic`` or ``security`` is not installed.
    """
    _check_installed()
    return Homomorphic()


def client(_name: str) -> EncryptingLearner:
    """A learner's side of a new round. Raises `ConfigurationError` if an extra is not installed."""
    _check_installed()
    from ._protocol import EncryptingLearner

    return EncryptingLearner()


def _check_installed() -> None:
    try:
        import_module("tenseal")
        import_module("nacl")
    except ImportError as error:
        raise ConfigurationError(
            f"homomorphic sums need {error.name}: pip install 'agentbus-network[homomorphic,security]'"
        ) from None


__all__: list[str] = []
