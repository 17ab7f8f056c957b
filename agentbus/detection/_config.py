"""The combined settings of fault detection."""

from __future__ import annotations

from dataclasses import dataclass, field

from .._validation import settle_numbers
from ..errors import ConfigurationError
from .verdicts._config import VerdictConfig
from .watch._config import WatchConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class DetectionConfig:
    """The settings for measuring agents, accusing them and checking accusations.

    Attributes:
        verdicts: the quorum's settings.
        watch: the settings of the measurements. With None, nothing is measured, and agents are accused only through
            `Detection.accuse`.
        reproductions: the maximum number of concurrent checks.
        reproduce_s: the time limit of a check, in seconds. After it, the result is `UNKNOWN`.
        max_waiting: the maximum number of queued checks per accuser. Further checks return `UNKNOWN`.
        evidence_bytes: the maximum size of evidence. Larger accusations are neither sent nor accepted.
        scores: the maximum number of scores per stream that wait to be sent, and that are remembered from all nodes.
            The oldest are dropped.
        score_names: the maximum number of streams whose scores are remembered.
    """

    verdicts: VerdictConfig = field(default_factory=VerdictConfig)
    watch: WatchConfig | None = field(default_factory=WatchConfig)
    reproductions: int = 4
    reproduce_s: float = 2.0
    max_waiting: int = 64
    evidence_bytes: int = 1024
    scores: int = 4096
    score_names: int = 64

    def __post_init__(self) -> None:
        settle_numbers(self)
        if min(self.reproductions, self.max_waiting, self.evidence_bytes, self.scores, self.score_names) < 1:
            raise ConfigurationError(f"{self}: every limit must be at least 1")
        if self.reproduce_s <= 0:
            raise ConfigurationError(f"reproduce_s={self.reproduce_s}: use a number of seconds above 0")


def quorum_of(faulty: int, *, watch: WatchConfig | None = None) -> DetectionConfig:
    """Return the default settings for a fleet in which `faulty` nodes may lie at the same time.

    A verdict then needs `faulty` + 1 witnesses, so ``quorum_of(3)`` needs four.
    """
    return DetectionConfig(verdicts=VerdictConfig(faulty=faulty), watch=watch or WatchConfig())
