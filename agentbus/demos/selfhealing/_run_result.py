"""The result of a run: the table of faults, and the comparison with the plain loop. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from ._anomalies import Anomalies
from ._expected_result import ScoreComparison
from ._fault_outcomes import FaultOutcome
from ._timeline import RunEventKind, RunTimeline

COLUMNS = (
    "fault",
    "done to",
    "detected",
    "agreed",
    "recovered",
    "back",
    "records replayed",
    "false alarms",
    "healed",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class HealingResult:
    """The result of a run.

    Attributes:
        about: a readable description of the run.
        elapsed_s: how long it took.
        timeline: all events.
        outcomes: the measurements of each fault.
        answer: the comparison with the plain loop.
        anomalies: the anomalies that the agents have found.
        unverified: how many results too few other agents have confirmed.
        calm_alarms: how many nodes were blamed before the first fault.
        problems: any other inconsistencies.
    """

    about: str
    elapsed_s: float
    timeline: RunTimeline
    outcomes: Sequence[FaultOutcome]
    answer: ScoreComparison
    anomalies: Anomalies = field(default_factory=Anomalies)
    unverified: int = 0
    calm_alarms: int = 0
    problems: Sequence[str] = field(default_factory=tuple[str, ...])

    @property
    def ok(self) -> bool:
        """Whether every fault was healed and all scores are correct."""
        healed = all(outcome.healed for outcome in self.outcomes)
        return healed and self.answer.ok and not (self.unverified or self.problems)

    @property
    def records_per_s(self) -> float:
        """The records committed per second between the first and last commit.

        It equals the pace, unless the agents lag.
        """
        commits = [event for event in self.timeline.events if event.what is RunEventKind.COMMITTED]
        seconds = commits[-1].at_s - commits[0].at_s if commits else 0.0
        return sum(event.records for event in commits[1:]) / seconds if seconds > 0 else 0.0

    def sentences(self) -> list[str]:
        """Describe the result in readable lines."""
        answer = self.answer
        comparison = (
            f"{answer.equal:,} of {answer.records:,} scores are those of a plain loop, bit for bit; "
            f"{answer.differing:,} differ, {answer.lost:,} are lost, {answer.twice:,} were counted twice"
        )
        return [comparison, *self.problems_found()]

    def problems_found(self) -> list[str]:
        """Describe the unverified batches, the false alarms and any other inconsistencies."""
        found: list[str] = []
        if self.unverified:
            found.append(f"{self.unverified:,} batches have not been verified")
        if self.calm_alarms:
            found.append(f"{self.calm_alarms} agents were blamed before there was a fault")
        blamed = [(outcome.fault.kind, sentence) for outcome in self.outcomes for sentence in outcome.blamed]
        found += [f"false alarm after {kind}: {sentence}" for kind, sentence in blamed]
        return [*found, *self.problems]

    def as_json(self) -> dict[str, Any]:
        """Return the result for ``--json``."""
        return {
            "ok": self.ok,
            "about": self.about,
            "elapsed_s": round(self.elapsed_s, 3),
            "faults": [_fault(outcome) for outcome in self.outcomes],
            "records": self.answer.records,
            "records_per_s": round(self.records_per_s, 1),
            "equal": int(self.answer.equal),
            "differing": int(self.answer.differing),
            "lost": self.answer.lost,
            "twice": self.answer.twice,
            "unverified": self.unverified,
            "problems": self.problems_found(),
            "anomalies": asdict(self.anomalies),
        }


def cells(outcome: FaultOutcome) -> tuple[str, ...]:
    """Return one row of the table, in the order of `COLUMNS`."""
    fault = outcome.fault
    return (
        fault.kind,
        ", ".join(fault.victims),
        _seconds(outcome.detect_s),
        "" if fault.kind == "broker" else _seconds(outcome.agree_s),
        _seconds(outcome.recover_s),
        _seconds(outcome.return_s),
        f"{outcome.replayed:,}",
        str(outcome.false_alarms),
        "yes" if outcome.healed else "NO",
    )


def _seconds(value: float | None) -> str:
    return "never" if value is None else f"{value:.2f} s"


def _fault(outcome: FaultOutcome) -> dict[str, Any]:
    return {
        "kind": outcome.fault.kind,
        "victims": list(outcome.fault.victims),
        "shards": list(outcome.fault.shards),
        "at_s": round(outcome.fault.at_s, 3),
        "detect_s": outcome.detect_s,
        "agree_s": outcome.agree_s,
        "recover_s": outcome.recover_s,
        "return_s": outcome.return_s,
        "replayed": outcome.replayed,
        "false_alarms": outcome.false_alarms,
        "framed": outcome.framed,
        "fenced": outcome.fenced,
        "blamed": list(outcome.blamed),
        "leases_lost": outcome.leases_lost,
        "each_s": dict(outcome.each_s),
        "healed": outcome.healed,
    }
