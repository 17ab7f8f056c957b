"""Learn whether the unusual records of a stream come in bursts. This module does no I/O.

Six unusual records in a row prove a fault only if they are independent. If a normal stream follows one such record with
another in the share p of the cases, each further record is worth at most -ln(p) of evidence.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp, log

PRIOR_RECORDS, PRIOR_SHARE = 6.0, 0.05
"""A new stream counts as if this many unusual records had been continued in this share of the cases."""
FORGET_S = 14 * 86_400.0


@dataclass(slots=True)
class BurstModel:
    """The runs of unusual records in one direction that were no fault.

    Attributes:
        runs, records: The decaying numbers of those runs and of their records.
        length: The length of the current run.
    """

    runs: float = 0.0
    records: float = 0.0
    length: int = 0

    @property
    def evidence_limit(self) -> float:
        return -log((self.records - self.runs + PRIOR_SHARE * PRIOR_RECORDS) / (self.records + PRIOR_RECORDS))

    def add(self, elapsed_s: float, *, is_unusual: bool) -> None:
        kept = exp(-elapsed_s / FORGET_S)
        self.runs *= kept
        self.records *= kept
        if is_unusual:
            self.length += 1
        elif self.length:
            self.runs += 1
            self.records += self.length
            self.length = 0
