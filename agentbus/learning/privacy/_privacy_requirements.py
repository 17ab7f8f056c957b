"""The privacy that a coordinator offers, and the privacy that a learner requires. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, cast

from ...errors import ConfigurationError
from . import Scheme
from ._epsilon_accounting import Release
from ._gaussian_noise import Noise
from .homomorphic import MOST

type Privacy = Scheme | Noise | Sequence[Scheme | Noise]
"""`masks`, `homomorphic` or `noise`, or a list with one of the first two and `noise`."""


class OfferedPrivacy(NamedTuple):
    """The privacy of a round, as a learner sees it.

    Attributes:
        scheme: ``"masks"``, ``"homomorphic"``, or empty if the coordinator sees each update.
        threshold: the threshold of `masks`.
        sigma: the noise multiplier; 0 without noise.
        clip: the clipping norm; 0 without noise.
    """

    scheme: str = ""
    threshold: int = 0
    sigma: float = 0.0
    clip: float = 0.0

    def __str__(self) -> str:
        hiding = f"masks(threshold={self.threshold})" if self.threshold else self.scheme and f"{self.scheme}()"
        noisy = f"noise(sigma={self.sigma:g}, clip={self.clip:g})" if self.clip else ""
        return " and ".join(filter(None, [hiding, noisy])) or "no privacy"

    def meets(self, required: OfferedPrivacy) -> bool:
        """Return whether this offer protects a learner at least as well. Epsilon does not depend on `clip`."""
        hidden = not required.scheme or (self.scheme == required.scheme and self.threshold >= required.threshold)
        return hidden and self.sigma >= required.sigma


@dataclass(frozen=True, slots=True)
class PrivacyPolicy:
    """The argument `privacy` or the attribute `requires`, split into its parts.

    Attributes:
        scheme: hides single updates from the coordinator.
        noise: hides single learners from everyone who gets the models.
    """

    scheme: Scheme | None = None
    noise: Noise | None = None

    @classmethod
    def of(cls, given: object, what: str) -> PrivacyPolicy:
        """Split a user's value. Raises `ConfigurationError`, whose message calls the value `what`."""
        parts = cast("Sequence[object]", given) if isinstance(given, list | tuple) else [] if given is None else [given]
        noises = [each for each in parts if isinstance(each, Noise)]
        schemes = [cast("Scheme", each) for each in parts if hasattr(each, "kind") and hasattr(each, "server")]
        if len(noises) > 1 or len(schemes) > 1 or len(noises) + len(schemes) < len(parts):
            raise ConfigurationError(
                f"{what}={given!r} is not supported. Use masks(...), homomorphic() or noise(...), "
                "or a list with one of the first two and noise(...)."
            )
        return cls(schemes[0] if schemes else None, noises[0] if noises else None)

    @property
    def offer(self) -> OfferedPrivacy:
        """The policy as learners see it."""
        kind = "" if self.scheme is None else self.scheme.kind
        sigma, clip = (0.0, 0.0) if self.noise is None else (self.noise.sigma, self.noise.clip)
        return OfferedPrivacy(kind, getattr(self.scheme, "threshold", 0), sigma, clip)

    @property
    def least(self) -> int:
        """The fewest learners that a round needs."""
        return 1 if self.scheme is None else max(2, self.offer.threshold)

    def most(self, learners: int) -> int:
        """Return how many of these learners a round can have."""
        return min(learners, MOST) if self.offer.scheme == "homomorphic" else learners

    def release(self, sample: float, learners: int) -> Release:
        """Return how the account counts one round, when this many learners are there."""
        assert self.noise is not None
        if self.scheme is None or (sample >= 1 and self.most(learners) == learners):
            return Release(self.noise.sigma, sample)
        # A hidden sum needs a draw of fixed size. One more learner can then displace another learner, which changes
        # the sum by twice the clipping norm, and the amplification by Poisson sampling does not apply.
        return Release(self.noise.sigma / 2, 1.0)

    def __str__(self) -> str:
        """Write the policy as a program does, without the value of a seed."""
        parts = [str(self.offer._replace(sigma=0.0, clip=0.0))] if self.scheme is not None else []
        if (noise := self.noise) is not None:
            learners = "" if noise.learners is None else f", learners={noise.learners}"
            seed = "" if noise.seed is None else ", seed=..."
            parts.append(f"noise(sigma={float(noise.sigma)!r}, clip={float(noise.clip)!r}{learners}{seed})")
        return f"[{', '.join(parts)}]" if len(parts) > 1 else "".join(parts) or "None"
