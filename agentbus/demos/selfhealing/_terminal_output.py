"""The output of the self-healing demo: a live view on a terminal, plain lines elsewhere, and a table at the end."""

from __future__ import annotations

from collections import deque

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ._event_recorder import RunRecorder
from ._run_result import COLUMNS, HealingResult, cells
from ._run_settings import HealingPlan
from ._timeline import RunEvent, RunEventKind, State

NEWS = 14
"""How many events the live view shows."""
QUIET = frozenset({RunEventKind.COMMITTED, RunEventKind.SUSPECTED})
SHARED = frozenset(
    {
        RunEventKind.FAILED,
        RunEventKind.JOINED,
        RunEventKind.LEFT,
        RunEventKind.CONVICTED,
        RunEventKind.CLEARED,
        RunEventKind.ACTED,
    }
)
"""Events that every node reports separately, and that are shown only once."""
STYLES = {
    State.STARTING: "dim",
    State.WELL: "green",
    State.STOPPED: "yellow",
    State.CUT: "magenta",
    State.LYING: "bold red",
    State.SLOW: "yellow",
    State.QUARANTINED: "bold white on red",
    State.PROBATION: "cyan",
    State.DOWN: "bold red",
}
LOUD = {
    RunEventKind.INJECTED: "bold red",
    RunEventKind.LIFTED: "bold",
    RunEventKind.FAILED: "red",
    RunEventKind.CONVICTED: "red",
    RunEventKind.ACTED: "magenta",
    RunEventKind.CLAIMED: "green",
    RunEventKind.FENCED: "yellow",
    RunEventKind.REFUSED: "yellow",
}
REDRAW_S = 0.1
LEGEND = (
    "Times count from the fault. detected: one agent noticed it. agreed: all agents knew. recovered: the affected work "
    "continued. back: the affected agents worked again. records replayed: results that were computed again. "
    "false alarms: healthy agents that were blamed.\n"
)


def introduction(plan: HealingPlan) -> str:
    """Return the text that explains the demo before it starts."""
    return (
        f"{plan.agents} agents share one job: they score sensor records for anomalies. The job is split into "
        f"{plan.shards} parts, called shards. The demo causes one fault after another, and the agents must notice each "
        "fault and repair it by themselves. At the end, every score is compared with the result of a plain loop, which "
        "does the same job in one process without faults.\n"
    )


class HealingLog:
    """Prints one line for each event, for logs and pipes. Equal reports from several agents share one line."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._recent_reports: deque[tuple[RunEventKind, str, str]] = deque(maxlen=64)

    def show(self, recorder: RunRecorder, event: RunEvent) -> None:
        """Print the event, unless it is routine or a duplicate."""
        if event.what in QUIET or not news(event, self._recent_reports):
            return
        self._console.print(f"{event.at_s:7.2f} s  {event.sentence()}", style=LOUD.get(event.what), highlight=False)


class HealingLiveView:
    """Shows a table of the agents and the latest events, which updates in place."""

    def __init__(self, live: Live, plan: HealingPlan) -> None:
        self._live = live
        self._plan = plan
        self._drawn_s = 0.0
        self._records: dict[str, int] = dict.fromkeys(plan.names, 0)
        self._down: set[str] = set()
        self._recent_reports: deque[tuple[RunEventKind, str, str]] = deque(maxlen=64)
        self._news: deque[RunEvent] = deque(maxlen=NEWS)

    def show(self, recorder: RunRecorder, event: RunEvent) -> None:
        """Record the event, and redraw at most ten times per second."""
        if event.what is RunEventKind.COMMITTED and event.who in self._records:
            self._records[event.who] += event.records
        elif event.what is RunEventKind.BROKER_DOWN:
            self._down.add(event.about)
        elif event.what is RunEventKind.BROKER_UP:
            self._down.discard(event.about)
        if event.what not in QUIET and news(event, self._recent_reports):
            self._news.append(event)
        if event.at_s - self._drawn_s >= REDRAW_S:
            self._drawn_s = event.at_s
            self._live.update(self._draw(recorder), refresh=True)

    def _draw(self, recorder: RunRecorder) -> Group:
        table = Table(box=None, padding=(0, 2, 0, 0))
        for column in ("agent", "state", "shards", "records"):
            table.add_column(column, justify="right" if column == "records" else "left")
        for name in self._plan.names:
            state = recorder.states[name]
            held = sorted(shard for shard, who in recorder.holders.items() if who == name)
            table.add_row(
                name,
                Text(state.value, style=STYLES[state]),
                " ".join(str(shard) for shard in held),
                f"{self._records[name]:,}",
            )
        brokers = Text("  ").join(
            Text(
                f"{name} {'down' if name in self._down else 'up'}", style="bold red" if name in self._down else "green"
            )
            for name in self._plan.brokers
        )
        lines = [
            Text(f"{event.at_s:7.2f} s  {event.sentence()}", style=LOUD.get(event.what, "dim")) for event in self._news
        ]
        head = Text(f"{recorder.now():.1f} s   {len(recorder.timeline.faults)} of {len(self._plan.faults)} faults")
        return Group(head, table, brokers, Text(), *lines)


def news(event: RunEvent, recent: deque[tuple[RunEventKind, str, str]]) -> bool:
    """Return whether an event should be shown, and add it to `recent`. Of equal reports, only the first is shown."""
    if event.what in (RunEventKind.INJECTED, RunEventKind.LIFTED, RunEventKind.STARTED):
        recent.clear()
    if event.what not in SHARED:
        return True
    key = (event.what, event.about, event.text)
    known = key in recent
    recent.append(key)
    return not known


def show_verdict(console: Console, verdict: HealingResult) -> None:
    """Print the table of faults, its legend, and the result of the run."""
    table = Table(title=verdict.about, title_justify="left")
    for index, column in enumerate(COLUMNS):
        table.add_column(column, justify="right" if 1 < index < len(COLUMNS) - 1 else "left")
    for outcome in verdict.outcomes:
        table.add_row(*cells(outcome), style=None if outcome.healed else "red")
    if verdict.outcomes:
        console.print(table)
        console.print(LEGEND, highlight=False)
    good = verdict.ok
    for line in verdict.sentences():
        console.print(line, highlight=False, style=None if good else "red")
    word = "every fault was healed, and the answer is equal" if good else "FAILED"
    console.print(f"{word}  ({verdict.elapsed_s:.1f} s)", style="bold green" if good else "bold red", highlight=False)
