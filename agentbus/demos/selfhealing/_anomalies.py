"""Find the anomalies in the scores that the agents have stored. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from agentbus.demos.shuttle._run_result import top_alarms

from ._expected_result import PlainLoop
from ._run_settings import HealingPlan
from ._scoring_workload import scores_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Anomalies:
    """The records whose score reaches the threshold.

    Attributes:
        flagged: the number of such records.
        top: the positions of the records with the highest scores, counted from 1.
        known: how many records the data labels as anomalies; None without labels.
        confirmed: how many of the flagged records have such a label; None without labels.
    """

    flagged: int = 0
    top: tuple[int, ...] = ()
    known: int | None = None
    confirmed: int | None = None


def find_anomalies(plan: HealingPlan, plain: PlainLoop, answered: Sequence[Sequence[tuple[int, bytes]]]) -> Anomalies:
    """Return the anomalies of the first pass over the records, so that a longer run does not count a record again.

    Args:
        plan: has the threshold and the labels.
        plain: has the position of each batch. Its scores are not used.
        answered: the agents' results, as for `compare`.
    """
    scores = np.zeros(len(plan.records))
    for batches, results in zip(plain.batches, answered, strict=True):
        by_index = dict(results)
        for batch in batches:
            if batch.first < len(scores):
                stored = scores_of(by_index.get(batch.index, b""))[: batch.records]
                scores[batch.first : batch.first + len(stored)] = stored
    flagged = np.flatnonzero(scores >= plan.threshold)
    return Anomalies(
        flagged=len(flagged),
        top=tuple(top_alarms(scores, plan.threshold)),
        known=None if plan.labels is None else int(plan.labels.sum()),
        confirmed=None if plan.labels is None else int(plan.labels[flagged].sum()),
    )
