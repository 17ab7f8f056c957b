"""The combined settings of fault detection."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from .._support._validation import THRESHOLD, Above, AtLeast, check_settings
from .verdicts._config import VerdictConfig
from .watch._config import WatchConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class DetectionConfig:
    """The settings for measuring agents, accusing them and checking accusations.

    Attributes:
        verdicts: the settings for voting on accusations.
        watch: the settings of the measurements. With None, nothing is measured, and agents are accused only through
            `Detection.accuse`.
        reproductions: the maximum number of accusations that this node checks at the same time.
        reproduce_s: the time limit for checking one accusation, in seconds. A check that takes longer has the result
            `UNKNOWN`.
        max_waiting: the maximum number of accusations from one node that may wait to be checked. Further accusations
            from that node get the result `UNKNOWN`.
        evidence_bytes: the maximum size of an accusation's evidence. An accusation with larger evidence is neither sent
            nor accepted.
        scores: the maximum number of anomaly scores that this node stores for one data stream, counting the scores of
            all nodes (see `Detection.share`). The same limit applies to the stream's scores that wait to be sent. At
            either limit, the oldest scores are dropped.
        score_names: the maximum number of data streams for which this node stores scores. At the limit, a new stream
            replaces one that has had no score for 10 minutes. If there is none, `Detection.share` logs a warning.
    """

    verdicts: VerdictConfig = field(default_factory=VerdictConfig)
    watch: WatchConfig | None = field(default_factory=WatchConfig)
    reproductions: Annotated[int, AtLeast(1), THRESHOLD] = 4
    reproduce_s: Annotated[float, Above(0)] = 2.0
    max_waiting: Annotated[int, AtLeast(1), THRESHOLD] = 64
    evidence_bytes: Annotated[int, AtLeast(1), THRESHOLD] = 1024
    scores: Annotated[int, AtLeast(1)] = 4096
    score_names: Annotated[int, AtLeast(1), THRESHOLD] = 64

    def __post_init__(self) -> None:
        check_settings(self)


def quorum_of(faulty: int, *, watch: WatchConfig | None = None) -> DetectionConfig:
    """Return the default settings for a fleet in which `faulty` nodes may lie at the same time.

    A verdict then needs `faulty` + 1 witnesses, so ``quorum_of(3)`` needs four.
    """
    return DetectionConfig(verdicts=VerdictConfig(faulty=faulty), watch=watch or WatchConfig())
