"""What happened in a run, learner by learner, and what came of it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any, NamedTuple

from ._options import LearningPlan


class RoundReport(NamedTuple):
    """A round, as one learner has told it.

    Attributes:
        at_s: when it was over, in seconds since the first one was.
        number: from 1.
        loss: of its training on its own images; None if it took the model over from another one.
        accuracy: the share of held-out images that its model reads right.
        counted: whose models are in it.
        left_out: whose are not, and why.
    """

    at_s: float
    number: int
    loss: float | None
    accuracy: float
    counted: Sequence[str] = ()
    left_out: Mapping[str, str] = {}


@dataclass(slots=True)
class Absence:
    """From when until when a learner was away; None: it still is."""

    from_s: float
    until_s: float | None = None


@dataclass(slots=True)
class LearnerHistory:
    """One learner's way.

    Attributes:
        digits: those that it has images of.
        rounds: what it has told.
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
        """That of its newest model."""
        return self.rounds[-1].accuracy if self.rounds else 0.0


class LearningHistory:
    """A run so far.

    Args:
        plan: what was to happen.
        digits: those that each learner has images of, by name.

    Attributes:
        tracks: the learners', by name.
        alone: the accuracy that each learner has without the others.
        together: that of a plain loop over all images.
        end_s: when the last thing happened.
        closed: whether what is told no longer counts: the processes end.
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
        """Notes what a learner's process has told. Returns whether it is news."""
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
        """The newest round that is over somewhere."""
        return max((track.rounds[-1].number for track in self.tracks.values() if track.rounds), default=0)

    @property
    def finished(self) -> bool:
        """Whether all have the last model, and those that were to leave have been away."""
        left = all(self.tracks[name].absences for name in self.plan.leavers)
        return left and all(track.finished for track in self.tracks.values())

    @property
    def accuracy(self) -> float:
        """The mean of all learners' that are there."""
        there = [track.accuracy for track in self.tracks.values() if track.rounds and not track.away]
        return fmean(there or [0.0])

    @property
    def one_alone(self) -> float:
        """The mean accuracy of a learner without the others."""
        return fmean(self.alone.values()) if self.alone else 0.0

    @property
    def ok(self) -> bool:
        """Whether all have learned from one another, and those that left came back."""
        return self.finished and min(track.accuracy for track in self.tracks.values()) > self.one_alone

    def as_json(self) -> dict[str, Any]:
        """The result, for programs."""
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
