"""``python -m bench.healing``: how fast a fleet recovers, over many faults of each kind.

The benchmark uses the harness of `agentbus.demos.selfhealing`, with twelve processes, three brokers, real signals and a
real partition. Each arm is one run with many faults of one kind. At the end of a run, every record is compared with the
result of a plain loop. The table shows the median, the 95th percentile and the maximum of three times:

* detect: from the fault to the first verdict.
* recover: from the fault until every affected shard has a first result from its successor.
* convict: from a liar's first wrong published score to the first verdict.

These counts must be 0: records that are lost, counted twice or different, wrongly blamed nodes, and leases lost by live
holders.

The agents use the `local()` presets and a raised scheduling priority. ``stop`` freezes an agent for 10 s, ``partition``
cuts off a third of the agents for 8 s, and ``broker`` kills the leader of the streams, which takes longest to recover
from.

A liar is an agent that has published a wrong result, and it is convicted when other agents agree that its results are
wrong. Segments that become void remain evidence for 60 s. With three liars at once, conviction and recovery can take
many times as long as with one.

If the machine is short of CPU time, event loops miss the short deadlines of `local()`, and healthy agents are blamed.
On two cores, this can happen if other programs are busy, or if one agent uses a whole core. No record is lost. `lan()`
has longer deadlines. ``--secure`` needs more CPU time.

With ``--demo``, it instead runs ``agentbus demo heal --short`` ten times. See `bench._figures.short_demo`.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import shutil
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from agentbus.demos._child_processes import MemberFailed
from agentbus.demos._runner import SilentScreen, Stalled
from agentbus.demos.selfhealing._fault_outcomes import FaultOutcome
from agentbus.demos.selfhealing._run_result import HealingResult
from agentbus.demos.selfhealing._run_settings import HealingPlan, Lie
from agentbus.demos.selfhealing._runner import perform
from agentbus.demos.shuttle._dataset_loading import load
from agentbus.observability._log_setup import configure

from ._figures.short_demo import RUNS, DemoRun, run_demo
from ._harness import machine

RECORDS = 12_000
"""The number of Shuttle telemetry records. They are repeated until all faults have been injected."""
FEWEST = 20
"""The number of faults of one kind that a figure needs. A run with fewer faults is a smoke test."""
REFERENCES = (
    ("Kubernetes, a lost node (node-monitor-grace-period 40 s + tolerationSeconds 300 s)", "340 s"),
    ("Dask distributed, a lost worker (scheduler worker-ttl)", "300 s"),
    ("a published MAPE-K framework for self-healing services, with 93.2% of the faults recovered", "3.9 s"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Arm:
    """A run with many faults of one kind.

    Attributes:
        name: The name on the command line.
        kind: The demo's name for the fault.
        recover_s, convict_s: The bars for the p95, in seconds. None means that the time is only reported.
        lie: How the liars behave.
        liars: The number of liars that the agents tolerate (f).
        keeps_leases: Whether it is a miss if a live holder loses a lease.
    """

    name: str
    kind: str
    recover_s: float | None = None
    convict_s: float | None = None
    lie: Lie = field(default_factory=Lie)
    liars: int = 1
    keeps_leases: bool = False


ARMS = (
    Arm(name="kill", kind="kill", recover_s=3.0),
    Arm(name="stop", kind="stop", recover_s=5.0),
    Arm(name="slow", kind="slow"),
    Arm(name="broker", kind="broker", recover_s=12.0, keeps_leases=True),
    Arm(name="partition", kind="partition", recover_s=12.0, keeps_leases=True),
    Arm(name="lie", kind="lie", convict_s=5.0),
    Arm(name="lie-10", kind="lie", convict_s=5.0, lie=Lie(share=0.10)),
    Arm(name="lie-5", kind="lie", convict_s=5.0, lie=Lie(share=0.05)),
    Arm(name="lie-1", kind="lie", lie=Lie(share=0.01)),
    Arm(name="poison", kind="lie", convict_s=5.0, lie=Lie(poison=True)),
    Arm(name="lie-2", kind="lie", convict_s=5.0, lie=Lie(liars=2, share=0.10), liars=3),
    Arm(name="lie-3", kind="lie", convict_s=5.0, lie=Lie(liars=3), liars=3),
    Arm(name="lie-accuse", kind="lie", convict_s=5.0, lie=Lie(liars=3, accuse=True), liars=3),
)


@dataclass(frozen=True, slots=True)
class Spread:
    """The median, 95th percentile, maximum and count of some durations in seconds."""

    p50: float
    p95: float
    greatest: float
    count: int

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread | None:
        """Return None if there are no values. Percentiles use the nearest rank, so they are observed values."""
        if not values:
            return None
        ordered = sorted(values)
        return cls(_rank(ordered, 0.50), _rank(ordered, 0.95), ordered[-1], len(ordered))

    def __str__(self) -> str:
        return f"{self.p50:.2f} / {self.p95:.2f} / {self.greatest:.2f}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The result of an arm.

    Attributes:
        arm: The arm that was run.
        faults: The number of faults.
        recovered: The number of faults after which every shard had a result from a successor.
        healed: The number of faults that ended completely.
        wrong: The number of liars that published a wrong result.
        convicted: How many of those liars were convicted.
        detect, recover, convict: The times in seconds.
        verdict: The result of the demo's run.
    """

    arm: Arm
    faults: int
    recovered: int
    healed: int
    wrong: int
    convicted: int
    detect: Spread | None
    recover: Spread | None
    convict: Spread | None
    verdict: HealingResult

    @classmethod
    def of(cls, arm: Arm, verdict: HealingResult) -> Result:
        """Summarize a run."""
        outcomes = verdict.outcomes
        lies = arm.kind == "lie"
        return cls(
            arm=arm,
            faults=len(outcomes),
            recovered=sum(outcome.recover_s is not None for outcome in outcomes),
            healed=sum(outcome.healed for outcome in outcomes),
            wrong=sum(outcome.wrong for outcome in outcomes) if lies else 0,
            convicted=sum(len(outcome.each_s) for outcome in outcomes) if lies else 0,
            detect=_spread(outcomes, "detect_s"),
            recover=_spread(outcomes, "recover_s"),
            convict=Spread.of([at_s for outcome in outcomes for at_s in outcome.each_s.values()]) if lies else None,
            verdict=verdict,
        )

    @property
    def false_alarms(self) -> int:
        """The number of nodes that were wrongly blamed."""
        return sum(outcome.false_alarms for outcome in self.verdict.outcomes) + self.verdict.calm_alarms

    @property
    def leases_lost(self) -> int:
        """The number of shards that healthy holders lost."""
        return sum(outcome.leases_lost for outcome in self.verdict.outcomes)

    def misses(self) -> list[str]:
        """Describe each bar that was missed."""
        arm, answer = self.arm, self.verdict.answer
        found: list[str] = []
        for name, spread, bar_s in (("recover", self.recover, arm.recover_s), ("convict", self.convict, arm.convict_s)):
            if bar_s is not None and (spread is None or spread.p95 > bar_s):
                found.append(f"{name} p95 {f'{spread.p95:.2f}' if spread else 'never'} s, the bar is {bar_s:g} s")
        if self.recovered < self.faults:
            found.append(f"{self.recovered} of {self.faults} faults recovered")
        if arm.convict_s is not None and self.convicted < self.wrong:
            found.append(f"{self.convicted} of {self.wrong} liars convicted")
        for count, word in (
            (answer.lost, "records lost"),
            (answer.twice, "records counted twice"),
            (answer.differing, "records differ"),
            (self.verdict.unverified, "batches never verified"),
            (self.false_alarms, "nodes wrongly blamed"),
            (self.leases_lost if arm.keeps_leases else 0, "leases lost by live holders"),
        ):
            if count:
                found.append(f"{count} {word}")
        return [*found, *self.verdict.problems]

    def as_json(self) -> dict[str, Any]:
        spreads = {name: _seconds(getattr(self, name)) for name in ("detect", "recover", "convict")}
        return {
            "arm": self.arm.name,
            "faults": self.faults,
            "recovered": self.recovered,
            "healed": self.healed,
            "wrong": self.wrong,
            "convicted": self.convicted,
            **spreads,
            "bars": {"recover_s": self.arm.recover_s, "convict_s": self.arm.convict_s},
            "false_alarms": self.false_alarms,
            "leases_lost": self.leases_lost,
            "misses": self.misses(),
            "run": self.verdict.as_json(),
        }


def measure(arm: Arm, plan: HealingPlan, faults: int) -> Result:
    """Run an arm. Errors of `perform` propagate."""
    folder = Path(tempfile.mkdtemp(prefix="agentbus-healing-")).resolve()
    wanted = replace(plan, faults=(arm.kind,) * faults, lie=arm.lie, liars=arm.liars)
    try:
        return Result.of(arm, asyncio.run(perform(wanted, folder, SilentScreen())))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def show(console: Console, results: Sequence[Result]) -> None:
    """Prints the table."""
    table = Table(title="Healing times in seconds (p50 / p95 / max)", title_justify="left")
    for column in (
        "arm",
        "faults",
        "recovered",
        "detect",
        "recover",
        "bar",
        "convict",
        "bar",
        "liars",
        "lost",
        "twice",
    ):
        table.add_column(column, justify="left" if column == "arm" else "right")
    for column in ("differ", "false alarms", "leases lost", "verdict"):
        table.add_column(column, justify="right")
    for result in results:
        arm, answer, misses = result.arm, result.verdict.answer, result.misses()
        table.add_row(
            arm.name,
            str(result.faults),
            f"{result.recovered / max(1, result.faults):.0%}",
            _told(result.detect),
            _told(result.recover),
            _bar(arm.recover_s),
            _told(result.convict),
            _bar(arm.convict_s),
            f"{result.convicted} of {result.wrong}" if arm.kind == "lie" else "",
            str(answer.lost),
            str(answer.twice),
            str(answer.differing),
            str(result.false_alarms),
            str(result.leases_lost),
            "[bold red]missed[/]" if misses else "[green]met[/]",
        )
    console.print(table)
    for result in results:
        for miss in result.misses():
            console.print(f"{result.arm.name}: {miss}", style="red", highlight=False)
    for what, how_long in REFERENCES:
        console.print(f"for comparison: {how_long:>6}  {what}", highlight=False)


def arguments(argv: Sequence[str] | None = None) -> argparse.Namespace:
    names = [arm.name for arm in ARMS]
    parser = argparse.ArgumentParser(
        prog="python -m bench.healing", description="Measure how fast a fleet recovers from faults."
    )
    parser.add_argument(
        "--kind", default=",".join(names), metavar="NAME,...", help=f"kinds of fault to run: {', '.join(names)}"
    )
    parser.add_argument(
        "--faults", type=int, default=FEWEST, metavar="N", help=f"number of faults of each kind (default: {FEWEST})"
    )
    parser.add_argument(
        "--demo",
        action="store_true",
        help=f"instead run the short demo {RUNS} times, half of them beside two busy processes",
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--secure", action="store_true", help="run in a realm with identities")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all measurements to this file")
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a bar is missed")
    parser.add_argument("--quick", action="store_true", help="smoke test with two faults of each kind, or two demos")
    asked = parser.parse_args(argv)
    asked.arms = [arm for name in asked.kind.split(",") for arm in ARMS if arm.name == name]
    unknown = [name for name in asked.kind.split(",") if name not in names]
    if unknown:
        parser.error(f"--kind {','.join(unknown)} is unknown. Choose from {', '.join(names)}")
    if asked.faults < 1:
        parser.error(f"--faults {asked.faults} is too small. Use 1 or more.")
    return asked


def main(argv: Sequence[str] | None = None) -> int:
    """Measures, prints and writes; returns the exit status."""
    asked = arguments(argv)
    configure("error")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the run and its processes cleanly
    console = Console(width=None if sys.stdout.isatty() else 220)
    if asked.demo:
        return _repeat_demo(asked, console)
    telemetry = load(None, limit=RECORDS)
    plan = HealingPlan(
        records=telemetry.records,
        source=telemetry.source,
        seed=asked.seed,
        secure=asked.secure,
        settle_s=3.5,
        rest_s=1.0,
    )
    about, results = machine.description(), list[Result]()
    failed = False
    for arm in asked.arms:
        console.print(f"{arm.name} ...", highlight=False)
        try:
            results.append(measure(arm, plan, 2 if asked.quick else asked.faults))
        except (Stalled, MemberFailed) as error:
            failed = True
            console.print(f"{arm.name}: {error}", style="red", highlight=False)
            continue
        console.print(f"{arm.name}: recover {_told(results[-1].recover)}, convict {_told(results[-1].convict)}")
        _write(asked.json, about, results)
    show(console, results)
    if asked.quick or asked.faults < FEWEST:
        console.print(f"With fewer than {FEWEST} faults of each kind, this is only a smoke test.", style="yellow")
    return int(failed or (asked.check and any(result.misses() for result in results)))


def _repeat_demo(asked: argparse.Namespace, console: Console) -> int:
    about = machine.description()
    runs: list[DemoRun] = []
    for number in range(2 if asked.quick else RUNS):
        runs.append(run_demo(asked.seed + number, busy=number % 2 == 1, secure=asked.secure))
        console.print(str(runs[-1]), highlight=False)
    passed = sum(not run.misses() for run in runs)
    console.print(f"{passed} of {len(runs)} runs met all bars.", highlight=False)
    if asked.json is not None:
        text = json.dumps({"about": about, "runs": [asdict(run) for run in runs]}, indent=1)
        asked.json.write_text(text + "\n", "utf-8")
    return int(asked.check and passed < len(runs))


def _write(path: Path | None, about: Mapping[str, Any], results: Sequence[Result]) -> None:
    if path is not None:
        text = json.dumps({"about": about, "arms": [result.as_json() for result in results]}, indent=1)
        path.write_text(text + "\n", "utf-8")


def _spread(outcomes: Sequence[FaultOutcome], name: str) -> Spread | None:
    return Spread.of([at_s for outcome in outcomes if (at_s := getattr(outcome, name)) is not None])


def _rank(ordered: Sequence[float], share: float) -> float:
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def _told(spread: Spread | None) -> str:
    return "" if spread is None else str(spread)


def _bar(seconds: float | None) -> str:
    return "" if seconds is None else f"{seconds:g}"


def _seconds(spread: Spread | None) -> dict[str, float] | None:
    return None if spread is None else {"p50": spread.p50, "p95": spread.p95, "greatest": spread.greatest}


if __name__ == "__main__":
    sys.exit(main())
