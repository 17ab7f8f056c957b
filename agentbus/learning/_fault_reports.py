"""Which learners are left out round after round, as faults that the agents of the coordinator's node hear. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType

from ..faults import LEFT_OUT, Fault
from ._aggregation_rules import SPARE
from ._codec import LearnerHere
from ._model import COUNTED, DIED, LATE

ROUNDS = 5
"""Rounds in a row after which a learner is reported."""


class Reports:
    """How often each learner of a federation was left out in a row."""

    def __init__(self, federation: str) -> None:
        self._reason = f"the federation {federation!r} leaves its updates out"
        self._rounds: dict[str, int] = {}

    def hear(
        self,
        outcomes: Mapping[str, str],
        there: Mapping[str, LearnerHere],
        details: Mapping[str, str] = MappingProxyType({}),
    ) -> Iterator[Fault]:
        """Takes what became of the learners of a round, and why. Yields a fault when one has been left out `ROUNDS`
        times in a row, and the end of the fault when it counts again. One that was left out only because the rule
        always leaves some out is taken as one that counts. Slow and dead learners are found by other agents."""
        for name, outcome in outcomes.items():
            if outcome in (LATE, DIED) or name not in there:
                continue
            before = self._rounds.pop(name, 0)
            over = outcome == COUNTED or details.get(name) is SPARE  # not ==: a learner that refuses can send any text
            if not over:
                self._rounds[name] = before + 1
            if before >= ROUNDS if over else before + 1 == ROUNDS:
                here = there[name]
                yield Fault(
                    kind=LEFT_OUT,
                    agent=name,
                    node=here.node,
                    epoch=here.epoch,
                    reason=self._reason,
                    recovered=over,
                )
