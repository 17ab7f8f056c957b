"""The result of a run: the work of each agent, the quality of the scores, and whether each record has exactly one."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field

import numpy as np
from numpy.typing import NDArray

from ._half_space_trees import Floats

NOBODY = -1
LISTED_ALARMS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentTotals:
    """The work that one agent has done.

    Attributes:
        records: how many records the agent reports to have handled; None if it was killed.
        scored: how many records it was the first to score.
    """

    name: str
    process: int
    records: int | None
    scored: int
    killed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ShuttleResult:
    """The result of a run.

    Attributes:
        auc: area under the ROC curve of all scores against the labels; None without labels of both kinds.
        repeats: how many scores arrived a second time.
        problems: the inconsistencies that were found; empty on success.
        top_alarms: the numbers of the records with the highest alarms, counted from 1.
        anomalies, anomalies_found: how many records are labelled as anomalies, and how many of those are alarms.
    """

    source: str
    records: int
    alarms: int
    threshold: float
    repeats: int
    auc: float | None
    records_per_s: float
    elapsed_s: float
    members: Sequence[AgentTotals] = field(default_factory=tuple)
    problems: Sequence[str] = field(default_factory=tuple)
    top_alarms: Sequence[int] = ()
    anomalies: int = 0
    anomalies_found: int = 0

    @property
    def ok(self) -> bool:
        """Whether every record was scored exactly once."""
        return not self.problems

    def as_json(self) -> dict[str, object]:
        """Return the result for ``--json``."""
        return {**asdict(self), "ok": self.ok}


def top_alarms(scores: Floats, threshold: float) -> list[int]:
    """Return the numbers of the records with the highest alarms, counted from 1 and with the highest first."""
    highest: list[int] = np.argsort(-scores, kind="stable")[:LISTED_ALARMS].tolist()
    return [index + 1 for index in highest if scores[index] >= threshold]


def roc_auc(scores: Floats, labels: NDArray[np.bool_]) -> float | None:
    """Return the probability that an anomaly scores above a normal record, where ties count half.

    The value is computed exactly, from ranks (Mann and Whitney 1947). It is None unless both kinds of record occur.
    """
    positives = int(labels.sum())
    negatives = len(labels) - positives
    if not positives or not negatives:
        return None
    _, place, count = np.unique(scores, return_inverse=True, return_counts=True)
    last = np.cumsum(count)
    ranks = (last - (count - 1) / 2)[place]
    above = ranks[labels].sum() - positives * (positives + 1) / 2
    return float(above / (positives * negatives))


def check(
    total: int, scores: Floats, scored_by: NDArray[np.int64], counts: dict[str, int], conflicts: int
) -> Sequence[str]:
    """Return the inconsistencies in the stored scores.

    Args:
        total: how many records should have been scored.
        scores: the stored score of each record.
        scored_by: the index of the detector that scored each record; -1 for none.
        counts: how many scores of each detector the desk has kept.
        conflicts: second scores that differed from the first.
    """
    problems: list[str] = []
    if len(scores) != total or len(scored_by) != total:
        problems.append(f"the desk knows {len(scores)} records of {total}")
    missing = np.flatnonzero(scored_by == NOBODY)
    if len(missing):
        problems.append(f"{len(missing)} records have no score, the first is {missing[0]}")
    odd = [record for record, score in enumerate(scores.tolist()) if not (math.isfinite(score) and 0 <= score <= 1)]
    if odd and not len(missing):
        problems.append(f"{len(odd)} scores are outside 0 to 1, the first is record {odd[0]}'s")
    if sum(counts.values()) != total:
        problems.append(f"the detectors' totals add up to {sum(counts.values())}, not {total}")
    for who, (name, count) in enumerate(counts.items()):
        found = int((scored_by == who).sum())
        if found != count:
            problems.append(f"{name} reports that it scored {count} records, but {found} are stored under its name")
    if conflicts:
        problems.append(f"{conflicts} records were given two different scores")
    return problems
