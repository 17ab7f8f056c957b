"""The output of the default demo: a live table on a terminal, plain lines elsewhere, and a summary at the end."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from agentbus._text._terminal_escaping import printable

from ._dataset_loading import Telemetry
from ._half_space_trees import WINDOW
from ._run_result import ShuttleResult
from ._runner import ShuttlePlan
from .v1.shuttle_pb2 import Progress

LINE_S = 1.0
"""Seconds between two plain lines."""
BAR = 40


def introduction(plan: ShuttlePlan) -> str:
    """Return the text that explains the demo before it starts."""
    return (
        f"This demo searches {len(plan.telemetry.records):,} records ({plan.telemetry.source}) for anomalies. "
        f"A feeder sends the records to {plan.detectors} detector agent{'s' * (plan.detectors != 1)}, and every agent "
        "runs in its own process. A detector scores each record from 0 (normal) to 1 (very unusual). "
        f"An alarm is a record with a score of {plan.threshold:g} or more.\n"
    ) + "".join(f"{printable(note)}\n" for note in (_notes(plan.telemetry) if plan.data is not None else ()))


def _notes(telemetry: Telemetry) -> Iterator[str]:
    """Describe how a user's file was read."""
    yield f"Scored columns: {', '.join(telemetry.channels)}. Use --columns to choose others."
    if telemetry.ignored:
        yield f"Ignored columns: {', '.join(telemetry.ignored)}."
    if telemetry.missing:
        yield f"Missing readings, which repeat the previous value: {telemetry.missing:,}."
    yield f"The first {WINDOW} records only train the detectors, so they cannot raise an alarm."


class ShuttleLog:
    """Prints one line per second, for logs and pipes."""

    def __init__(self, console: Console, total: int) -> None:
        self._console = console
        self._total = total
        self._shown_at = 0.0
        self._shown: int = -1

    def show(self, progress: Progress, killed: Sequence[str]) -> None:
        """Print a line if one is due and the count has changed. The final line is always printed."""
        now = time.monotonic()
        due = now - self._shown_at >= LINE_S or progress.records >= self._total
        if due and progress.records != self._shown:
            self._shown_at, self._shown = now, progress.records
            dead = f", killed: {', '.join(killed)}" if killed else ""
            self._console.print(f"{progress.records:,} of {self._total:,} records, {progress.alarms:,} alarms{dead}")


class ShuttleLiveView:
    """Shows a table that updates in place."""

    def __init__(self, live: Live, total: int) -> None:
        self._live = live
        self._total = total

    def show(self, progress: Progress, killed: Sequence[str]) -> None:
        """Draws the bars of all detectors."""
        table = Table(box=None, padding=(0, 2, 0, 0))
        table.add_column("")
        table.add_column("records", justify="right")
        table.add_column("", min_width=BAR)
        for each in sorted(progress.detectors, key=lambda each: each.name):
            share = each.records / max(1, progress.records)
            table.add_row(
                f"{each.name}{' (killed)' if each.name in killed else ''}",
                f"{each.records:,}",
                f"[{'red' if each.name in killed else 'cyan'}]{'━' * round(BAR * share)}[/]",
            )
        done = progress.records / self._total
        table.add_row("all", f"{progress.records:,}", f"[green]{'━' * round(BAR * done)}[/] {done:.0%}")
        table.add_row("alarms", f"{progress.alarms:,}", "")
        self._live.update(table)


def show_verdict(console: Console, verdict: ShuttleResult) -> None:
    """Print the totals of each agent, and the result of the run."""
    table = Table(title=Text(printable(verdict.source), "table.title"))
    for column in ("agent", "process", "records seen", "records scored"):
        table.add_column(column, justify="left" if column == "agent" else "right")
    for member in verdict.members:
        seen = f"{member.records:,}" if member.records is not None else "killed" if member.killed else "no answer"
        table.add_row(member.name, str(member.process), seen, f"{member.scored:,}" if member.scored else "")
    console.print(table)
    auc = "no labels" if verdict.auc is None else f"{verdict.auc:.4f}"
    console.print(f"records      {verdict.records:,}")
    console.print(f"alarms       {verdict.alarms:,}  (records that scored as anomalies)")
    if verdict.top_alarms:
        console.print(f"top alarms   records {', '.join(map(str, verdict.top_alarms))}")
    if verdict.anomalies:
        console.print(f"found        {verdict.anomalies_found:,} of {verdict.anomalies:,} known anomalies")
    console.print(f"ROC AUC      {auc}  (how well the scores match known anomalies: 1 is perfect, 0.5 is guessing)")
    console.print(f"records/s    {verdict.records_per_s:,.0f}  ({verdict.elapsed_s:.1f} s)")
    console.print(
        f"done twice   {verdict.repeats:,}  (records scored again after a crash; only the first score counts)"
    )
    if verdict.ok:
        console.print("every record was scored exactly once")
    for problem in verdict.problems:
        console.print(f"FAILED: {problem}", style="red", highlight=False)
