"""Record each learner's rounds and absences, and compute the result of the learning demo. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any, NamedTuple

from ._cli_options import LearningPlan


class RoundReport(NamedTuple):
    """One learner's report of a round.

    Attributes:
        at_s: when the round ended, in seconds since the end of the first round.
        number: the number of the round, from 1.
        loss: the training loss on the learner's own images; None if it took over another learner's model.
        accuracy: the fraction of the test images that its model classifies correctly.
        counted: the learners whose models were averaged.
        left_out: the other learners, with the reasons.
    """

    at_s: float
    number: int
    loss: float | None
    accuracy: float
    counted: Sequence[str] = ()
    left_out: Mapping[str, str] = {}


@dataclass(slots=True)
class Absence:
    """The time during which a learner was offline. `until_s` is None while it is still offline."""

    from_s: float
    until_s: float | None = None


@dataclass(slots=True)
class LearnerHistory:
    """The progress of one learner.

    Attributes:
        digits: the digits of which it has images.
        rounds: its reports.
        absences: when it was away.
        finished: whether it has the model of the last round.
    """

    digits: Sequence[int]
    rounds: list[RoundReport] = field(default_factory=list[RoundReport])
    absences: list[Absence] = field(default_factory=list[Absence])
    finished: bool = False

    @property
    def away(self) -> bool:
        """Whether it is away now."""
        return bool(self.absences) and self.absences[-1].until_s is None

    @property
    def accuracy(self) -> float:
        """The accuracy of the learner's newest model."""
        return self.rounds[-1].accuracy if self.rounds else 0.0


class LearningHistory:
    """The state of a run, built from the learners' reports.

    Args:
        plan: the options of the run.
        digits: the digits of which each learner has images, by name.

    Attributes:
        tracks: the progress of each learner, by name.
        alone: the accuracy that each learner has without the others.
        together: the accuracy of central training on all images.
        end_s: the time of the latest event.
        closed: whether the run is over, so that further reports are ignored.
    """

    def __init__(self, plan: LearningPlan, digits: Mapping[str, Sequence[int]]) -> None:
        self.plan = plan
        self.tracks = {name: LearnerHistory(digits[name]) for name in plan.names}
        self.alone: dict[str, float] = {}
        self.together = 0.0
        self.end_s = 0.0
        self.closed = False
        self._began_s: float | None = None

    def hear(self, name: str, facts: Mapping[str, Any], now_s: float) -> bool:
        """Record a message from a learner's process, and return whether it has changed the history."""
        word, track = facts["word"], self.tracks[name]
        if self.closed or word not in ("round", "finished", "ended") or (word == "ended" and not track.rounds):
            return False
        if self._began_s is None:
            self._began_s = now_s
        self.end_s = at_s = now_s - self._began_s
        if word == "ended":
            if not track.away:
                track.absences.append(Absence(at_s))
            track.finished = False
            return True
        if track.away:
            track.absences[-1].until_s = at_s
        if word == "round":
            numbers = facts["number"], facts["loss"], facts["accuracy"]
            track.rounds.append(RoundReport(at_s, *numbers, facts["counted"], facts["left_out"]))
        else:
            track.finished = True
            if not track.rounds or track.rounds[-1].number < self.plan.rounds:
                track.rounds.append(RoundReport(at_s, self.plan.rounds, None, facts["accuracy"]))
        return True

    @property
    def number(self) -> int:
        """The highest round that any learner has completed."""
        return max((track.rounds[-1].number for track in self.tracks.values() if track.rounds), default=0)

    @property
    def finished(self) -> bool:
        """Whether all learners have the final model, and all planned absences have happened."""
        left = all(self.tracks[name].absences for name in self.plan.leavers)
        return left and all(track.finished for track in self.tracks.values())

    @property
    def accuracy(self) -> float:
        """The mean accuracy of the learners that are online."""
        there = [track.accuracy for track in self.tracks.values() if track.rounds and not track.away]
        return fmean(there or [0.0])

    @property
    def one_alone(self) -> float:
        """The mean accuracy of a learner without the others."""
        return fmean(self.alone.values()) if self.alone else 0.0

    @property
    def ok(self) -> bool:
        """Whether the run has finished, and every learner beats the mean accuracy of learning alone."""
        return self.finished and min(track.accuracy for track in self.tracks.values()) > self.one_alone

    def as_json(self) -> dict[str, Any]:
        """Return the result for ``--json``."""
        return {
            "ok": self.ok,
            "elapsed_s": round(self.end_s, 3),
            "rounds": self.number,
            "accuracy": round(self.accuracy, 4),
            "alone": round(self.one_alone, 4),
            "together": round(self.together, 4),
            "learners": [
                {
                    "name": name,
                    "digits": list(track.digits),
                    "accuracy": round(track.accuracy, 4),
                    "alone": round(self.alone.get(name, 0.0), 4),
                    "away_s": [[absence.from_s, absence.until_s] for absence in track.absences],
                }
                for name, track in self.tracks.items()
            ],
        }
